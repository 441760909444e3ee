// Opens the data of the latest release.
import { LATEST_RELEASE } from "./releases.js";
import { storedDataTests } from "./stored-data.js";

storedDataTests([LATEST_RELEASE]);
