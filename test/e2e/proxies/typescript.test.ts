import path from "node:path";
import { packageRoot } from "../../support/built-cli.js";
import { proxyCases } from "./cases.js";

proxyCases([process.execPath, path.join(packageRoot, "test/e2e/proxies/application.mjs")]);
