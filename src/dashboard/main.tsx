// The dashboard's entry point. It starts the store and renders the shell.
import { render } from "preact";
import { Login } from "./shell/login.js";
import { Shell } from "./shell/shell.js";
import { isLoginNeeded, loadSession } from "./state/session.js";
import { startStore } from "./state/store.js";
import "./styles/tokens.css";
import "./styles/shell.css";
import "./styles/components.css";
import "./styles/text-layout.css";
import "./styles/timeline.css";

const page = document.getElementById("page");
if (page === null) throw new Error('index.html has no element with the ID "page"');
await loadSession();
if (isLoginNeeded()) {
  render(<Login />, page);
} else {
  startStore();
  render(<Shell />, page);
}
