// What Node.js tells of its process: CPU, memory, garbage collection, event-loop lag.
import { collectDefaultMetrics, Registry } from "prom-client";

/** How often the lag of the event loop is sampled; each time costs a turn of it. */
const LAG_SAMPLE_MS = 50;
/** Gauges under the names of counters, which Prometheus' linter refuses; each has a twin by type. */
const MISNAMED = [
  "nodejs_active_handles_total",
  "nodejs_active_requests_total",
  "nodejs_active_resources_total",
];

let registry: Registry | undefined;

/** In Prometheus' text format. They are of the whole process, and made once for all that it runs. */
export function processMetricsText(): Promise<string> {
  return processRegistry().metrics();
}

/** Begins to watch the event loop and the garbage collector, unless that is under way. */
export function watchProcess(): void {
  processRegistry();
}

function processRegistry(): Registry {
  if (registry !== undefined) return registry;
  registry = new Registry();
  collectDefaultMetrics({ register: registry, eventLoopMonitoringPrecision: LAG_SAMPLE_MS });
  for (const name of MISNAMED) registry.removeSingleMetric(name);
  return registry;
}
