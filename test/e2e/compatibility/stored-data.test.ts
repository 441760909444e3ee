// Opens the data of the releases before the latest.
import { RELEASES } from "./releases.js";
import { storedDataTests } from "./stored-data.js";

storedDataTests(RELEASES.slice(0, -1));
