import path from "node:path";
import { packageRoot } from "../cli/built-cli.js";
import { proxyCases } from "./cases.js";

proxyCases([process.execPath, path.join(packageRoot, "test/proxies/application.mjs")]);
