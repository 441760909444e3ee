// Races that random actions rarely produce. Only written traces name them, so a new one changes no seed.
import { action, type Actions } from "./action.js";
import { submission } from "./tasks.js";

export const SCENARIOS: Actions = {
  raceForIdempotencyKey: action(0, async ({ client, time }, random) => {
    await client.submit([submission(random, { uniqueKey: "u", delayMs: 600 })]);
    const items = [submission(random, { uniqueKey: "u", idempotencyKey: "i" }), submission(random)];
    const batch = client.submit(items, true);
    await time.sleep(random.between(0, 4));
    await Promise.all([batch, client.submit([submission(random, { idempotencyKey: "i" })])]);
  }),
};
