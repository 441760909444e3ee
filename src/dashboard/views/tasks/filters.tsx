// What narrows the list down. Everything that is chosen stands in the address, the text in the search field of
// the navigation as well.
import { useSignal } from "@preact/signals";
import { useAnswer } from "../../state/answers.js";
import type { Frame } from "../../state/frame.js";
import { setParams } from "../../state/route.js";
import { StateMark } from "../../pieces/state-mark.js";
import { formatNumber } from "../../pieces/figure.js";
import { useTypedText } from "../../pieces/typed-text.js";
import { chosenFilter, chosenOrder } from "./filter.js";
import { TimeFilter } from "./time-filter.js";
import { useTypes } from "./types.js";

const STATES = ["scheduled", "pending", "running", "completed", "dead", "cancelled"] as const;
/** Queues that can be chosen from the list; any other by its address. */
const QUEUES = "queues?limit=200";

export function Filters({ frame }: { readonly frame: Frame }) {
  const filter = chosenFilter();
  const types = useTypes();
  const errorField = useTypedText(filter.error ?? "");
  const queues = useAnswer<{ readonly queues: readonly { readonly name: string }[] }>(QUEUES, {
    pauseMs: 10_000,
  }).data;
  // On a phone the list would be below the end of the screen.
  const isOpen = useSignal(
    Object.keys(filter).some((name) => !["status", "q", "group"].includes(name)),
  );
  return (
    <form class="filters" aria-label="Filters" onSubmit={(event) => event.preventDefault()}>
      <States frame={frame} />
      <button
        type="button"
        class="quiet more-filters"
        aria-expanded={isOpen.value}
        onClick={() => (isOpen.value = !isOpen.value)}
      >
        {isOpen.value ? "Fewer filters" : "More filters"}
      </button>
      <div class="choices" data-open={isOpen.value}>
        <Choice name="queue" title="Queue" options={queues?.queues.map(({ name }) => name) ?? []} />
        <Choice name="type" title="Type" options={types} />
        <Choice name="worker" title="Node" options={frame.nodes.map(({ id }) => id)} />
        <TimeFilter />
        <label>
          Error contains
          <input
            type="search"
            class="error-filter"
            maxLength={200}
            ref={errorField}
            onChange={({ currentTarget }) => choose("error", currentTarget.value)}
          />
        </label>
        <label>
          Order
          <select
            value={chosenOrder()}
            onChange={({ currentTarget: { value } }) =>
              setParams({ order: value === "newest" ? null : value })
            }
          >
            <option value="newest">newest first</option>
            <option value="oldest">oldest first</option>
          </select>
        </label>
      </div>
      <TextFound />
    </form>
  );
}

/** The states, each with how many tasks are in it; several may be chosen. */
function States({ frame: { counts } }: { readonly frame: Frame }) {
  const chosen = chosenFilter().status?.split(",") ?? [];
  const toggle = (state: string): void => {
    const next = chosen.includes(state)
      ? chosen.filter((one) => one !== state)
      : [...chosen, state];
    choose("status", next.join(","));
  };
  return (
    <div class="state-filter" role="group" aria-label="State">
      {STATES.map((state) => (
        <button
          key={state}
          type="button"
          aria-pressed={chosen.includes(state)}
          onClick={() => toggle(state)}
        >
          <StateMark state={state} />
          {counts === null ? null : <span class="figure">{formatNumber(counts[state])}</span>}
        </button>
      ))}
    </div>
  );
}

interface ChoiceProps {
  readonly name: "queue" | "type" | "worker";
  readonly title: string;
  readonly options: readonly string[];
}

function Choice({ name, title, options }: ChoiceProps) {
  const chosen = chosenFilter()[name] ?? "";
  // An address may name what is not there any more, or several with commas between them.
  const all = chosen === "" || options.includes(chosen) ? options : [chosen, ...options];
  return (
    <label>
      {title}
      <select value={chosen} onChange={({ currentTarget }) => choose(name, currentTarget.value)}>
        <option value="">any</option>
        {all.map((option) => (
          <option key={option} value={option}>
            {option}
          </option>
        ))}
      </select>
    </label>
  );
}

/** What was searched for, and what the group of a link is: both are chosen elsewhere. */
function TextFound() {
  const { q, group } = chosenFilter();
  return (
    <>
      {q === undefined ? null : (
        <button type="button" onClick={() => setParams({ q: null })}>
          “{q}” ✕<span class="unseen"> clear this search</span>
        </button>
      )}
      {group === undefined ? null : (
        <button type="button" onClick={() => setParams({ group: null })}>
          one kind of error ✕<span class="unseen"> show all</span>
        </button>
      )}
    </>
  );
}

function choose(name: string, value: string): void {
  setParams({ [name]: value.trim() === "" ? null : value.trim() });
}
