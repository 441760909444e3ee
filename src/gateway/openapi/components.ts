// Schemas that have a name in the document, for the types of clients that are made from it. What is not here
// stands where it is used.
import type { z } from "zod";
import { submission } from "../submission-schema.js";
import { worker } from "./cluster.js";
import { problem } from "./problem-answer.js";
import { queue } from "./queues.js";
import { schedule } from "./schedules.js";
import { deadLetter, reason, submittedTask, task } from "../../contract/resources/schemas.js";

export const COMPONENTS: Readonly<Record<string, z.ZodType>> = {
  Submission: submission,
  Task: task,
  SubmittedTask: submittedTask,
  DeadLetter: deadLetter,
  Reason: reason,
  Queue: queue,
  Schedule: schedule,
  Worker: worker,
  Problem: problem,
};
