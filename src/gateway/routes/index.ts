// All HTTP endpoints. An operation that has a route but no endpoint does not compile.
import { taskSection } from "./tasks.js";
import { deadLetterSection } from "./dead-letters.js";
import { queueSection } from "./queues.js";
import { keySection, limitSection } from "./limits.js";
import { scheduleSection } from "./schedules.js";
import { eventSection } from "./events.js";
import { clusterSection } from "./cluster.js";
import { metricsSection } from "./metrics.js";
import { chaosSection } from "./chaos.js";
import { sessionSection } from "./session.js";
import { referenceSection } from "./dashboard.js";
import type { Endpoints, Section } from "./endpoint.js";

/** In the order of the API reference. */
export const SECTIONS: readonly Section[] = [
  taskSection,
  deadLetterSection,
  queueSection,
  keySection,
  limitSection,
  scheduleSection,
  eventSection,
  clusterSection,
  metricsSection,
  chaosSection,
  sessionSection,
  referenceSection,
];

export const ENDPOINTS: Endpoints = {
  ...taskSection.endpoints,
  ...deadLetterSection.endpoints,
  ...queueSection.endpoints,
  ...keySection.endpoints,
  ...limitSection.endpoints,
  ...scheduleSection.endpoints,
  ...eventSection.endpoints,
  ...clusterSection.endpoints,
  ...metricsSection.endpoints,
  ...chaosSection.endpoints,
  ...sessionSection.endpoints,
  ...referenceSection.endpoints,
};
