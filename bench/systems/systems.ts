// Lists the systems that can be measured, under the names that `--only` accepts.
import { Asynq } from "./asynq.js";
import { BullMq } from "./bullmq.js";
import type { QueueSystem, Settings } from "./queue-system.js";
import { Taskmesh } from "./taskmesh.js";

const STARTERS = {
  taskmesh: (settings: Settings): Promise<QueueSystem> => Taskmesh.start(settings),
  BullMQ: (settings: Settings): Promise<QueueSystem> => BullMq.start(settings),
  Asynq: (settings: Settings): Promise<QueueSystem> => Asynq.start(settings),
};

export type SystemName = keyof typeof STARTERS;
export const SYSTEMS = Object.keys(STARTERS) as readonly SystemName[];

export function startSystem(name: SystemName, settings: Settings): Promise<QueueSystem> {
  return STARTERS[name](settings);
}
