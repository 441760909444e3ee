// Fuzzes cron expressions. Each must be rejected with a known error or yield its next occurrence in bounded
// time.
import { QueueError } from "../../../../src/contract/errors.js";
import { nextOccurrence } from "../../../../src/queue/schedules/cron.js";
import { edgeCaseText, corruptText } from "../edge-case-values.js";
import { type FuzzTarget, mayReject, MishandledInput, type OpenTarget } from "../target.js";

const EXPRESSIONS = [
  ...["* * * * *", "*/5 * * * *", "0 9 * * 1-5", "30 2 29 2 *", "0 0 L * *", "0 0 * * 5#2"],
  ...["@daily", "0 0 31 2 *", "59 59 23 31 12 *", "0 0 1,15 * MON", "1-59/7 */3 ? JAN-JUN *"],
];
const ZONES = ["UTC", "Europe/Berlin", "Australia/Lord_Howe", "Pacific/Apia", "Asia/Kathmandu"];
const YEAR_MS = 365 * 86_400_000;

interface Input {
  readonly cron: string;
  readonly zone: string;
  readonly afterMs: number;
}

export const cronExpressions: FuzzTarget = {
  name: "cron",
  about: "cron expressions and time zones of schedules",
  open: (): OpenTarget<Input> => ({
    generate: (prng) => {
      const cron = prng.pick(EXPRESSIONS) ?? "";
      const zone = prng.pick(ZONES) ?? "";
      return {
        cron: prng.chance(0.7) ? corruptText(prng, cron) : cron,
        zone: prng.chance(0.1) ? edgeCaseText(prng) : zone,
        afterMs: prng.below(80) * YEAR_MS + prng.below(YEAR_MS),
      };
    },
    attempt: ({ cron, zone, afterMs }) => {
      const next = mayReject(() => nextOccurrence(cron, zone, afterMs), QueueError);
      if (next !== undefined && !(next > afterMs)) {
        throw new MishandledInput(`the next occurrence ${next} is not after ${afterMs}`);
      }
    },
  }),
};
