// The relay's metrics in Prometheus' text format. The SDK does not include a metrics library.
import type { Backlog } from "./table.js";

/** @param backlog undefined if the table could not be read */
export function metricsText(backlog: Backlog | undefined, relayed: number): string {
  const rows = Object.entries(backlog?.rows ?? {}).map(
    ([status, count]) => [`{status="${status}"}`, count] as const,
  );
  const lag = backlog === undefined ? [] : [["", backlog.lagSeconds] as const];
  return [
    metric("lag_seconds", "gauge", "Age of the oldest row that is not rejected.", lag),
    metric("rows", "gauge", "Rows in the outbox, by status.", rows),
    metric("database_up", "gauge", "1 if the table can be read.", [["", backlog ? 1 : 0]]),
    metric("relayed_total", "counter", "Rows that this relay has delivered.", [["", relayed]]),
  ].join("");
}

function metric(
  suffix: string,
  type: "gauge" | "counter",
  help: string,
  samples: readonly (readonly [labels: string, value: number])[],
): string {
  const name = `taskmesh_outbox_${suffix}`;
  const lines = samples.map(([labels, value]) => `${name}${labels} ${value}\n`);
  return `# HELP ${name} ${help}\n# TYPE ${name} ${type}\n${lines.join("")}`;
}
