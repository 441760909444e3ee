// What stands in the paths of calls.
import { z } from "zod";
import { name } from "../query-schema.js";
import { aNode, anId } from "../../contract/resources/schemas.js";

export const byTaskId = z.object({ id: anId });

export const byNodeId = z.object({ id: aNode });

export const byQueue = z.object({ name: name.meta({ examples: ["mail"] }) });

export const bySchedule = z.object({ name: name.meta({ examples: ["nightly"] }) });
