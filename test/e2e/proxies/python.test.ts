import path from "node:path";
import { beforeEach } from "vitest";
import { packageRoot } from "../../support/built-cli.js";
import { PythonPackage } from "../languages/python-package.js";
import { proxyCases } from "./cases.js";

const python = new PythonPackage();

beforeEach((context) => python.skipIfMissing(context));
proxyCases([python.interpreter, path.join(packageRoot, "test/e2e/proxies/application.py")]);
