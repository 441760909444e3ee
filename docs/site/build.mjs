// `npm run docs:site` builds the manual and the SDK references as a static site in site/.
import { cpSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { packageRoot, printSetupError, setup } from "../../src/bootstrap/setup.mjs";

const work = mkdtempSync(path.join(tmpdir(), "taskmesh-site-"));
try {
  await setup();
  // These modules import packages that the setup installs.
  const { writePages } = await import("./pages.mjs");
  const { renderSite, writeSdkReferences } = await import("./site.mjs");

  writePages(packageRoot, path.join(work, "pages"));
  await writeSdkReferences(work);
  await renderSite(work);

  const site = path.join(packageRoot, "site");
  rmSync(site, { recursive: true, force: true });
  cpSync(path.join(work, "html"), site, { recursive: true });
  console.log("Built site/. To read it: python3 -m http.server --bind 127.0.0.1 --directory site");
} catch (error) {
  printSetupError(error);
  process.exitCode = 1;
} finally {
  rmSync(work, { recursive: true, force: true });
}
