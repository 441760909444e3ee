// A link: each direction's state, and the ways to impair it on purpose.
import { useSignal } from "@preact/signals";
import { doAndTell } from "../../pieces/confirm.js";
import { Fact, Facts } from "../../pieces/facts.js";
import { Figure } from "../../pieces/figure.js";
import { StateMark } from "../../pieces/state-mark.js";
import { call } from "../../state/calls.js";
import type { LinkFrame } from "../../state/frame.js";
import { type Link, troubleOf } from "./places.js";

const FAULTS = [
  { name: "Cut", rule: { cut: true } },
  { name: "Delay by 200 ms", rule: { delayMs: 200, jitterMs: 50 } },
  { name: "Drop 20%", rule: { loss: 0.2 } },
] as const;

export function ChosenLink({ link, canAct }: { readonly link: Link; readonly canAct: boolean }) {
  const { a, b, there, back } = link;
  return (
    <>
      <Facts>
        {[there, back].map((way) => (
          <Fact key={way.from} name={`${way.from} → ${way.to}`}>
            <Way way={way} />
          </Fact>
        ))}
      </Facts>
      {canAct ? <Faults a={a} b={b} /> : null}
    </>
  );
}

function Way({ way }: { readonly way: LinkFrame }) {
  const trouble = troubleOf(way);
  if (trouble !== null) return <StateMark state="lost">{trouble}</StateMark>;
  return way.rttMs === null ? <>{way.state}</> : <Figure value={way.rttMs} unit="ms" />;
}

function Faults({ a, b }: { readonly a: string; readonly b: string }) {
  const ways = [
    { name: "both ways", pair: { from: a, to: b, both: true } },
    { name: `${a} → ${b}`, pair: { from: a, to: b, both: false } },
    { name: `${b} → ${a}`, pair: { from: b, to: a, both: false } },
  ] as const;
  const way = useSignal(0);
  const { name, pair } = ways[way.value] ?? ways[0];
  const heal = (): Promise<unknown> =>
    call(
      "DELETE",
      `chaos/links?${new URLSearchParams({ ...pair, both: String(pair.both) }).toString()}`,
    );
  return (
    <fieldset>
      <legend>Injected</legend>
      <div class="choices">
        {ways.map((one, at) => (
          <label key={one.name}>
            <input
              type="radio"
              name="way"
              checked={at === way.value}
              onChange={() => (way.value = at)}
            />
            {one.name}
          </label>
        ))}
      </div>
      <div class="does">
        {FAULTS.map((fault) => (
          <button
            key={fault.name}
            type="button"
            onClick={() =>
              void doAndTell(
                call("PUT", "chaos/links", { ...pair, ...fault.rule }),
                () => `${fault.name}: ${a} – ${b}, ${name}.`,
              )
            }
          >
            {fault.name}
          </button>
        ))}
        <button
          type="button"
          onClick={() => void doAndTell(heal(), () => `${a} – ${b} is healed.`)}
        >
          Heal
        </button>
      </div>
    </fieldset>
  );
}
