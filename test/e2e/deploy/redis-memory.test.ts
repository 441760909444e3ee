// Without maxmemory, Kubernetes kills a full Redis before the mesh can apply backpressure.
import { readFileSync } from "node:fs";
import { expect, test } from "vitest";

const read = (file: string): string =>
  readFileSync(new URL(`../../../deploy/kubernetes/${file}`, import.meta.url), "utf8");

test.each(["base/redis.yaml", "production/redis/server.sh"])(
  "%s sets maxmemory to at most half of the container's limit",
  (file) => {
    const limitGiB = Number(/limits: \{ memory: (\d+)Gi/.exec(read("base/redis.yaml"))?.[1]);
    const maxMiB = Number(/--maxmemory[\s-]+([1-9]\d*)mb/.exec(read(file))?.[1]);

    expect(maxMiB).toBeLessThanOrEqual((limitGiB * 1_024) / 2);
  },
);
