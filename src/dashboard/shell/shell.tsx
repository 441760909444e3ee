// The frame of the page: top line, navigation, the view that the address names, and what belongs to all views.
import { useErrorBoundary } from "preact/hooks";
import { Dialogs, tellProblem } from "../pieces/confirm.js";
import { Empty } from "../pieces/empty.js";
import { reasonOf } from "../state/calls.js";
import type { Moment } from "../state/frame.js";
import { type KeyBinding, useKeys } from "../state/keys.js";
import { currentRoute, goTo, hrefOf } from "../state/route.js";
import { loggedInAs, logOut } from "../state/session.js";
import { shownMoment } from "../state/store.js";
import { nextTheme, theme } from "../state/theme.js";
import { ChaosBar } from "./chaos-bar.js";
import { KeyList, openKeyList } from "./key-list.js";
import { focusSearch, Search } from "./search.js";
import { Timeline } from "./timeline.js";
import { TopLine } from "./top-line.js";
import { VIEWS } from "./views.js";

const KEYS: readonly KeyBinding[] = [
  ...VIEWS.map(({ name, title, key }) => ({
    keys: `g ${key}`,
    does: `go to ${title}`,
    run: () => goTo(name),
  })),
  { keys: "/", does: "search tasks", run: focusSearch },
  { keys: "?", does: "show this list", run: openKeyList },
];

export function Shell() {
  useKeys(KEYS);
  const moment = shownMoment.value;
  return (
    <>
      <a class="skip" href="#main" onClick={focusMain}>
        Skip to content
      </a>
      <TopLine moment={moment} />
      <Navigation />
      {moment === undefined ? null : <ChaosBar moment={moment} />}
      <main id="main" tabIndex={-1}>
        {moment === undefined ? null : <CurrentView key={currentRoute().view} moment={moment} />}
      </main>
      {moment === undefined ? null : <Timeline moment={moment} />}
      <Dialogs />
      <KeyList />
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
      <button type="button" class="quiet" onClick={nextTheme}>
        {theme.value === "system" ? "auto" : theme.value}
        <span class="unseen"> colours, change</span>
      </button>
      <button type="button" class="quiet" onClick={openKeyList} aria-label="Keyboard shortcuts">
        ?
      </button>
      {name === null ? null : (
        <button type="button" class="quiet" onClick={() => void logOut().catch(tellProblem)}>
          {name}
          <span class="unseen">, logged in</span>: log out
        </button>
      )}
    </nav>
  );
}

function CurrentView({ moment }: { readonly moment: Moment }) {
  const { view } = currentRoute();
  const [error, tryAgain] = useErrorBoundary() as [unknown, () => void];
  if (error !== undefined) {
    return (
      <Empty>
        This view failed to render: {reasonOf(error)}{" "}
        <button type="button" onClick={tryAgain}>
          Try again
        </button>
      </Empty>
    );
  }
  const Draw = VIEWS.find(({ name }) => name === view)?.draw;
  return Draw === undefined ? (
    <Empty>There is no view “{view}”. Choose one from the navigation bar.</Empty>
  ) : (
    <Draw moment={moment} />
  );
}

// The address is the page's own: a jump to `#main` must not change it.
function focusMain(event: MouseEvent): void {
  event.preventDefault();
  document.getElementById("main")?.focus();
}
