// Section `encryption` of the configuration: what nodes keep of tasks, unreadable to whoever has the disk.
import { z } from "zod";

/** Encrypted, a third is added, and what a task is given must go from node to node in one message of 64 MiB. */
const MAX_BODY_BYTES = 41_943_040;

export const encryption = z
  .strictObject({
    keysFile: z
      .string()
      .min(1)
      .optional()
      .describe(
        "Key file created by `taskmesh keys new`. If set, task data, results, errors, " +
          "metadata and handler logs are encrypted at rest. Every node needs the file. " +
          "Default: no encryption.",
      ),
  })
  .prefault({});

/** What is wrong with `limits.bodyBytes` where the data of a task could not be handed on once it is encrypted. */
export function unsealableBodies(config: {
  readonly encryption: z.infer<typeof encryption>;
  readonly limits: { readonly bodyBytes: number };
}): string | undefined {
  const { encryption: own, limits } = config;
  if (own.keysFile === undefined || limits.bodyBytes <= MAX_BODY_BYTES) return undefined;
  return `must be at most ${MAX_BODY_BYTES} when encryption is enabled (encryption.keysFile)`;
}
