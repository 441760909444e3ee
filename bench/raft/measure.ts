// Keeps a fixed number of proposals in flight and measures commit throughput and latency.

export interface Load {
  readonly inFlight: number;
  readonly warmUpMs: number;
  readonly measureMs: number;
  readonly valueBytes: number;
}

export interface Measurement {
  readonly perSecond: number;
  readonly p50Ms: number;
  readonly p99Ms: number;
}

/** `commit` must resolve once the value is committed. Each slot then proposes its next value. */
export async function measure(
  load: Load,
  commit: (value: Uint8Array) => Promise<void>,
): Promise<Measurement> {
  const { inFlight, warmUpMs, measureMs, valueBytes } = load;
  const startMs = performance.now() + warmUpMs;
  const endMs = startMs + measureMs;
  const latencies: number[] = [];
  const runSlot = async (fill: number) => {
    for (let start = performance.now(); start < endMs;) {
      await commit(Buffer.alloc(valueBytes, fill));
      const end = performance.now();
      if (end >= startMs && end < endMs) latencies.push(end - start);
      start = end;
    }
  };
  await Promise.all(Array.from({ length: inFlight }, (_, at) => runSlot(at)));
  latencies.sort((a, b) => a - b);
  const quantile = (fraction: number) => latencies[Math.floor(latencies.length * fraction)] ?? NaN;
  return {
    perSecond: latencies.length / (measureMs / 1_000),
    p50Ms: quantile(0.5),
    p99Ms: quantile(0.99),
  };
}
