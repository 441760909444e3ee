// Upgrades the earlier releases, except the first, which had no SDKs.
import { RELEASES } from "./releases.js";
import { upgradeTests } from "./rolling-upgrade.js";

upgradeTests(RELEASES.slice(1, -1));
