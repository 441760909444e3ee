// Lists the systems that can be measured, under the names that `--only` accepts.
import { Asynq } from "./asynq.js";
import { BullMq } from "./bullmq.js";
import type { QueueSystem, Setting } from "./queue-system.js";
import { Taskmesh } from "./taskmesh.js";

const STARTS = {
  taskmesh: (setting: Setting): Promise<QueueSystem> => Taskmesh.start(setting),
  BullMQ: (setting: Setting): Promise<QueueSystem> => BullMq.start(setting),
  Asynq: (setting: Setting): Promise<QueueSystem> => Asynq.start(setting),
};

export type SystemName = keyof typeof STARTS;
export const SYSTEMS = Object.keys(STARTS) as readonly SystemName[];

export function startSystem(name: SystemName, setting: Setting): Promise<QueueSystem> {
  return STARTS[name](setting);
}
