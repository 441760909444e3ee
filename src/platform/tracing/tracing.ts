// What the parts of a process trace with.
import type { Tracer } from "@opentelemetry/api";

/** Who speaks in the spans of a process. */
export interface TracingSubject {
  /** Name of the mesh. */
  readonly mesh: string;
  /** The node's name, or "gateway". */
  readonly instance: string;
}

export interface Tracing {
  readonly tracer: Tracer;
  /** The next span that is started gets this id. */
  readonly chooseId: (spanId: string) => void;
  /** Sends what has not been sent, for up to a second. Spans that end later are lost. */
  readonly close: () => Promise<void>;
}
