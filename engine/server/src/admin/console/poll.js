// Asks for the overview, one request at a time, while the page is visible and not paused.

/** The node measures for about as long. Refusals come at once, and are not repeated faster. */
const INTERVAL_MS = 1000;
const TIMEOUT_MS = 15000;

// Not relative to the page's own address: `fetch` refuses one with a name and a password in it.
const ADDRESS = new URL("overview", location.origin + location.pathname);

export class Poller {
  isPaused = false;
  /** Why the last request failed; `null` if it did not. */
  failure = null;
  /** When the request in progress was sent; `null` without one. */
  askedAt = null;
  /** How long the last answer took. */
  tookMs = 0;
  #isRunning = false;

  /** Calls `onOverview(overview, followsLast)` with each answer, and `onChange()` when the fields change. */
  constructor(onOverview, onChange) {
    this.onOverview = onOverview;
    this.onChange = onChange;
    document.addEventListener("visibilitychange", () => this.run());
  }

  togglePause() {
    this.isPaused = !this.isPaused;
    this.run();
  }

  async run() {
    this.onChange();
    if (this.#isRunning) return;
    this.#isRunning = true;
    let followsLast = false;
    while (!this.isPaused && !document.hidden) {
      const interval = new Promise((resolve) => setTimeout(resolve, INTERVAL_MS));
      this.askedAt = Date.now();
      try {
        const overview = await this.#ask();
        this.tookMs = Date.now() - this.askedAt;
        if (!this.isPaused) this.onOverview(overview, followsLast);
        this.failure = null;
      } catch (error) {
        this.failure = error.message;
      }
      followsLast = this.failure === null && !this.isPaused;
      this.askedAt = null;
      this.onChange();
      await interval;
    }
    this.#isRunning = false;
  }

  async #ask() {
    const options = { cache: "no-store", signal: AbortSignal.timeout(TIMEOUT_MS) };
    const response = await fetch(ADDRESS, options).catch(() => null);
    if (!response) throw new Error("does not answer");
    const body = await response.json().catch(() => null);
    if (response.ok && body?.verdict) return body;
    // Each further attempt would ask for the password again, and add a line to the audit log.
    if (response.status === 401 || response.status === 403) this.isPaused = true;
    throw new Error(body?.error ? `answers: ${body.error}` : `does not answer with an overview (HTTP ${response.status})`);
  }
}
