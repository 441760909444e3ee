// Tests this build with the data, the nodes and the SDKs of the latest release.
import { NODE_IDS } from "./mixed-mesh.js";
import { RELEASES } from "./releases.js";
import { upgradeTests } from "./rolling-upgrade.js";
import { storedDataTests } from "./stored-data.js";

storedDataTests(RELEASES.slice(-1), NODE_IDS);
upgradeTests(RELEASES.slice(-1));
