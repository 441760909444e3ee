// Opens the data of the earlier releases. One node is enough, because a follower stores the same formats.
import { RELEASES } from "./releases.js";
import { storedDataTests } from "./stored-data.js";

storedDataTests(RELEASES.slice(0, -1), ["n1"]);
