// Joins the parts, and says whether the picture is live.

import { byId, show } from "./dom.js";
import * as format from "./format.js";
import { History } from "./history.js";
import { showPanels } from "./panels.js";
import { Poller } from "./poll.js";
import { Strip } from "./strip.js";

/** An answer takes a second, and some more while another node hangs. */
const OVERDUE_MS = 5000;

const history = new History();
const strip = new Strip(history);
const poller = new Poller(showOverview, showConnection);
const prefersDark = matchMedia("(prefers-color-scheme: dark)");
let shown = null;

function showOverview(overview, followsLast) {
  history.add(overview, followsLast);
  shown = { overview, at: Date.now() };
  // The canvas needs its width, which it has only once it is displayed.
  document.body.dataset.picture = "live";
  show(byId("cluster"), overview.cluster);
  showPanels(overview, history);
  strip.update(overview);
}

function showConnection() {
  // A node that is always slow must not turn the page grey before each answer.
  const overdueMs = Math.max(OVERDUE_MS, 2 * poller.tookMs);
  const isOverdue = poller.askedAt !== null && Date.now() - poller.askedAt > overdueMs;
  const failure = poller.failure ?? (isOverdue ? "does not answer" : null);
  const ageMs = shown ? Date.now() - shown.at : 0;
  const state = failure ? "No answer" : poller.isPaused || document.hidden ? "Paused"
    : !shown || ageMs > overdueMs + 1000 ? "Connecting" : "Live";
  const node = shown ? `Node ${shown.overview.node_id}` : "The node";
  document.body.dataset.picture = !shown ? "none" : { Live: "live", Paused: "paused" }[state] ?? "old";
  show(byId("connection"), state);
  byId("connection").dataset.detail = shown ? ` · ${node.toLowerCase()} · ${format.clock(shown.at)}` : "";
  show(byId("pause"), poller.isPaused ? "Resume" : "Pause");
  byId("notice").hidden = !failure && !poller.isPaused;
  byId("notice").className = failure ? "bad" : "";
  show(byId("trouble"), failure ? `${node} ${failure}.` : poller.isPaused && "Paused.");
  show(byId("age"),
    shown && `This picture is ${format.duration(ageMs / 1000)} old.`,
    failure && !poller.isPaused && " Trying again; every other node has a console too.");
  // A tab in the background does not ask, so its title must not claim health.
  const headline = state === "Live" ? shown.overview.verdict.text.split(":")[0] : state;
  document.title = `${headline} · ${shown?.overview.cluster ?? "Flotilla"}`;
}

/** `theme` is "light", "dark", or "" for that of the system. */
function setTheme(theme) {
  document.documentElement.style.colorScheme = theme;
  strip.changeTheme();
}

function toggleTheme() {
  // The second press returns to the system's.
  const theme = document.documentElement.style.colorScheme ? "" : prefersDark.matches ? "light" : "dark";
  setTheme(theme);
  withStorage((storage) => storage.setItem("flotilla-theme", theme));
}

function withStorage(use) {
  try {
    use(localStorage);
  } catch {
    // Browsers may forbid storage. The theme then lasts until the page is closed.
  }
}

byId("pause").addEventListener("click", () => poller.togglePause());
byId("theme").addEventListener("click", toggleTheme);
prefersDark.addEventListener("change", () => setTheme(""));
document.addEventListener("click", ({ target }) => {
  if (target.dataset.shard && strip.selectShard(Number(target.dataset.shard))) byId("strip").focus();
});
withStorage((storage) => {
  const theme = storage.getItem("flotilla-theme");
  if (theme === (prefersDark.matches ? "light" : "dark")) setTheme(theme);
});
setInterval(showConnection, 500);
poller.run();
