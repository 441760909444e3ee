// The page layout: the top line, the navigation, the view selected by the URL, and the elements shared by all
// views.
import { signal } from "@preact/signals";
import type { FunctionComponent } from "preact";
import { useEffect, useRef, useErrorBoundary } from "preact/hooks";
import type { Snapshot } from "../state/history.js";
import { ActionButton } from "../components/action.js";
import { formatDuration } from "../components/age.js";
import { BulkProgress } from "../components/bulk-action.js";
import { Dialogs } from "../components/confirm.js";
import { Empty } from "../components/empty.js";
import { useSyncedInput } from "../components/hooks.js";
import { reasonOf } from "../state/calls.js";
import { activeKeys, type KeyBinding, useKeys } from "../state/keys.js";
import { currentRoute, goTo, setParams, hrefOf } from "../state/route.js";
import { loggedInAs, logOut, canDo } from "../state/session.js";
import { staleness } from "../state/staleness.js";
import { shownSnapshot } from "../state/store.js";
import { cycleTheme, theme } from "../state/theme.js";
import { DeadLetters } from "../views/dead-letters/dead-letters.js";
import { HealthView } from "../views/health/health.js";
import { Limits } from "../views/limits/limits.js";
import { MeshView } from "../views/mesh/mesh.js";
import { Overview } from "../views/overview/overview.js";
import { Queues } from "../views/queues/queues.js";
import { Schedules } from "../views/schedules/schedules.js";
import { Tasks } from "../views/tasks/tasks.js";
import { Workers } from "../views/workers/workers.js";
import { Timeline } from "./timeline.js";
import { TopLine } from "./top-line.js";
import type { Frame, FrameLink } from "../../contract/resources/overview.js";
import { Button } from "../components/button.js";

// The views, in navigation order. To add one, add a line here and a file in views/.

export interface ViewProps {
  readonly snapshot: Snapshot;
}

export interface View {
  /** The name in the URL: `#/workers`. */
  readonly name: string;
  readonly title: string;
  /** The key that opens the view after `g`. */
  readonly key: string;
  readonly component: FunctionComponent<ViewProps>;
}

const VIEWS: readonly View[] = [
  { name: "overview", title: "Overview", key: "o", component: Overview },
  { name: "mesh", title: "Mesh", key: "m", component: MeshView },
  { name: "tasks", title: "Tasks", key: "t", component: Tasks },
  { name: "queues", title: "Queues", key: "q", component: Queues },
  { name: "limits", title: "Limits", key: "l", component: Limits },
  { name: "schedules", title: "Schedules", key: "s", component: Schedules },
  { name: "workers", title: "Workers", key: "w", component: Workers },
  { name: "dead-letters", title: "Dead letters", key: "d", component: DeadLetters },
  { name: "health", title: "Health", key: "h", component: HealthView },
];

// The task search field, which `/` focuses from any view.

const SEARCH_FIELD_ID = "search";

function focusSearch(): void {
  const field = document.getElementById(SEARCH_FIELD_ID);
  if (field instanceof HTMLInputElement) field.select();
}

function Search() {
  const { view, id, params } = currentRoute();
  const isInList = view === "tasks" && id === null;
  const field = useSyncedInput(isInList ? (params["q"] ?? "") : "");
  const search = (event: SubmitEvent): void => {
    event.preventDefault();
    const q = field.current.value.trim() || null;
    // In the task list, the search is added to the other filters.
    if (isInList) setParams({ q });
    else goTo("tasks", null, { q });
  };
  return (
    <form role="search" onSubmit={search}>
      <input
        id={SEARCH_FIELD_ID}
        type="search"
        aria-label="Search tasks"
        placeholder="Search tasks: /"
        ref={field}
      />
    </form>
  );
}

// The `?` dialog, which lists the keyboard shortcuts of the current view.

const isShortcutListOpen = signal(false);

const TABLE_SHORTCUTS = [
  { keys: "↑ ↓", description: "move in a table" },
  { keys: "Enter", description: "open the row" },
  { keys: "x", description: "select the row" },
] as const;

function openShortcutList(): void {
  isShortcutListOpen.value = true;
}

function ShortcutDialog() {
  const dialog = useRef<HTMLDialogElement>(null);
  useEffect(() => dialog.current?.showModal(), []);
  return (
    <dialog ref={dialog} aria-labelledby="keys" onClose={() => (isShortcutListOpen.value = false)}>
      <h2 id="keys">Keyboard shortcuts</h2>
      <dl class="keys">
        {[...activeKeys(), ...TABLE_SHORTCUTS].map(({ keys, description }) => (
          <div key={keys + description}>
            <dt>
              {keys.split(" ").map((key) => (
                <kbd key={key}>{key}</kbd>
              ))}
            </dt>
            <dd>{description}</dd>
          </div>
        ))}
      </dl>
      <form method="dialog" class="actions">
        <button>Close</button>
      </form>
    </dialog>
  );
}

const KEYS: readonly KeyBinding[] = [
  ...VIEWS.map(({ name, title, key }) => ({
    keys: `g ${key}`,
    description: `go to ${title}`,
    run: () => goTo(name),
  })),
  { keys: "/", description: "search tasks", run: focusSearch },
  { keys: "?", description: "show this list", run: openShortcutList },
];

export function Shell() {
  useKeys(KEYS);
  const snapshot = shownSnapshot.value;
  return (
    <>
      <a class="skip" href="#main" onClick={focusMain}>
        Skip to content
      </a>
      <TopLine snapshot={snapshot} />
      <Navigation />
      {snapshot === undefined ? null : <ChaosBar snapshot={snapshot} />}
      {snapshot === undefined ? null : <StaleBar nowMs={snapshot.nowMs} />}
      <main key={currentRoute().view} id="main" tabIndex={-1}>
        {snapshot === undefined ? null : <CurrentView snapshot={snapshot} />}
      </main>
      {snapshot === undefined || currentRoute().view !== "mesh" ? null : (
        <Timeline snapshot={snapshot} />
      )}
      <Dialogs />
      <BulkProgress />
      {isShortcutListOpen.value ? <ShortcutDialog /> : null}
    </>
  );
}

function Navigation() {
  const { view } = currentRoute();
  const name = loggedInAs();
  return (
    <nav aria-label="Views">
      {VIEWS.map(({ name, title }) => (
        <a key={name} href={hrefOf(name)} aria-current={name === view ? "page" : undefined}>
          {title}
        </a>
      ))}
      <a href={hrefOf("mesh", null, { learn: "README" })}>Learn</a>
      <span class="spring" />
      <Search />
      <Button class="quiet" onClick={cycleTheme}>
        Theme: {theme.value}
      </Button>
      <Button class="quiet" onClick={openShortcutList} aria-label="Keyboard shortcuts">
        ?
      </Button>
      {name === null ? null : (
        <ActionButton class="quiet" run={logOut}>
          {name}
          <span class="unseen">, logged in</span>: log out
        </ActionButton>
      )}
    </nav>
  );
}

function CurrentView({ snapshot }: { readonly snapshot: Snapshot }) {
  const { view } = currentRoute();
  const [error, tryAgain] = useErrorBoundary() as [unknown, () => void];
  if (error !== undefined) {
    return (
      <Empty>
        This view failed to render: {reasonOf(error)} <Button onClick={tryAgain}>Try again</Button>
      </Empty>
    );
  }
  const ViewComponent = VIEWS.find(({ name }) => name === view)?.component;
  return ViewComponent === undefined ? (
    <Empty>There is no view “{view}”. Choose one from the navigation bar.</Empty>
  ) : (
    <ViewComponent snapshot={snapshot} />
  );
}

// The URL hash holds the route, so the skip link must not change it to `#main`.
function focusMain(event: MouseEvent): void {
  event.preventDefault();
  document.getElementById("main")?.focus();
}

function StaleBar({ nowMs }: { readonly nowMs: number }) {
  if (staleness.value === undefined) return null;
  const { reason, readAtMs } = staleness.value;
  const age = readAtMs === undefined ? "missing or old" : `${formatDuration(nowMs - readAtMs)} old`;
  return (
    <div class="stale" role="region" aria-label="Stale data">
      <p role="status">Not up to date: {reason.replace(/^The /, "the ").replace(/\.$/, "")}.</p>
      <p>Some data below is {age}.</p>
    </div>
  );
}

// A bar above every view that lists the active injected faults, with a button that heals them all.

function ChaosBar({ snapshot }: { readonly snapshot: Snapshot }) {
  const { frame } = snapshot;
  const faults = faultsOf(frame);
  if (faults.length === 0) return null;
  const [first = "", second, ...others] = faults;
  const more = others.length === 0 ? "" : `, and ${others.length} more`;
  return (
    <div class="chaos" role="region" aria-label="Injected faults">
      <p>
        Injected: {first}
        {second === undefined ? "" : `, ${second}`}
        {more}
      </p>
      {canDo(snapshot, "admin") ? (
        <ActionButton run={({ send }) => send("DELETE", "chaos").then(() => "All faults removed.")}>
          Heal all
        </ActionButton>
      ) : null}
    </div>
  );
}

function faultsOf({ nodes, links }: Frame): readonly string[] {
  const impaired = links.filter((link) => link.impaired !== null);
  const isBidirectional = (link: FrameLink): boolean =>
    impaired.some(({ from, to }) => from === link.to && to === link.from);
  const linkFaults = impaired.flatMap((link) => {
    const bidirectional = isBidirectional(link);
    if (bidirectional && link.from > link.to) return [];
    const faultName = link.impaired?.cut === true ? "cut" : "impaired";
    return [`${link.from} ${bidirectional ? "–" : "→"} ${link.to} ${faultName}`];
  });
  const nodeFaults = nodes
    .filter(({ state }) => state === "frozen" || state === "stopped")
    .map(({ id, state }) => `${id} ${state}`);
  return [...nodeFaults, ...linkFaults];
}
