// The tab "Top", which shows the reports of `cairnctl top` below plots of the last hour. The member sends keys and clients as
// printable text. The space is measured only on request, because that reads the whole database.

import { get } from "./api.js";
import { alert, count, duration, el, patch, rate, size, table } from "./dom.js";
import { plot } from "./plot.js";

/** The polling interval in milliseconds. */
const INTERVAL = 3000;
/** The timeouts in seconds. */
const TIMEOUT = 10;
const SPACE_TIMEOUT = 600;

const VIEWS = { prefixes: "Prefixes", clients: "Clients", keys: "Keys", watchers: "Watchers", space: "Space", resources: "Resources", limits: "Limits" };
const WINDOWS = { 60: "1 minute", 300: "5 minutes", 900: "15 minutes", 3600: "1 hour" };
const ORDERS = ["load", "requests", "writes", "failed", "received", "sent", "time", "events", "leases", "connections"];

export class TopPage {
  #timer = null;
  #view = "prefixes";
  #plots = el("div", { class: "plots" });
  #report = el("div", {});
  #window = el("select", {}, Object.entries(WINDOWS).map(([value, text]) => el("option", { value, selected: value === "300" }, text)));
  #order = el("select", {}, ORDERS.map((order) => el("option", {}, order)));
  #prefix = el("input", { autocapitalize: "off", spellcheck: "false" });
  #measure = el("button", { type: "submit" }, "Measure");
  #buttons;
  /** Cancels the running measurement of the space. */
  #measuring = null;

  constructor(root) {
    this.#buttons = Object.entries(VIEWS).map(([view, text]) => el("button", { type: "button", value: view, on: { click: () => this.#select(view) } }, text));
    const change = () => this.start();
    const submit = (event) => {
      event.preventDefault();
      this.#select("space");
    };
    root.append(
      el("h1", {}, "Top"), this.#plots,
      el("section", { class: "top", "aria-label": "Load and space" },
        el("form", { class: "where", on: { submit } },
          el("div", { class: "views", role: "group", "aria-label": "View" }, this.#buttons),
          el("label", { on: { change } }, "Last ", this.#window),
          el("label", { on: { change } }, "Sort by ", this.#order),
          el("label", {}, "Within prefix ", this.#prefix), this.#measure),
        this.#report));
    this.#showControls();
  }

  start() {
    this.stop();
    const poll = async () => {
      const timer = this.#timer;
      // The plots stay current beside a measured space.
      const isSpace = this.#view === "space";
      const query = { view: isSpace ? "prefixes" : this.#view, seconds: this.#window.value, sort: this.#order.value, rates: true };
      try {
        const report = await get(`/cairn/top?${new URLSearchParams(query)}`, TIMEOUT);
        if (timer !== this.#timer) return;
        patch(this.#plots, el("div", { class: "plots" }, renderPlots(report)));
        if (!isSpace) this.#draw(render(report));
      } catch (error) {
        if (timer !== this.#timer) return;
        // A measured space stays.
        this.#plots.replaceChildren(...(isSpace ? [alert(error.message)] : []));
        if (!isSpace) this.#fail(error);
        // Each refusal would add a line to the audit log.
        if (error.login || error.denied) return;
      }
      this.#timer = setTimeout(poll, INTERVAL);
    };
    this.#timer = setTimeout(poll, 0);
  }

  stop() {
    clearTimeout(this.#timer);
    this.#timer = null;
    this.#plots.replaceChildren();
    if (this.#view !== "space") this.#draw(el("p", { class: "note" }, "Loading…"));
  }

  #select(view) {
    this.#view = view;
    this.#measuring?.abort();
    this.#showControls();
    this.#draw(el("p", { class: "note" }, view === "space" ? "Reading the database…" : "Loading…"));
    this.start();
    if (view === "space") this.#measureSpace();
  }

  async #measureSpace() {
    this.#measuring = new AbortController();
    const { signal } = this.#measuring;
    try {
      const report = await get(`/cairn/top?${new URLSearchParams({ view: "space", prefix: this.#prefix.value })}`, SPACE_TIMEOUT, signal);
      if (!signal.aborted) this.#draw(render(report));
    } catch (error) {
      if (!signal.aborted) this.#fail(error);
    }
  }

  #showControls() {
    const isSpace = this.#view === "space";
    for (const button of this.#buttons) button.setAttribute("aria-pressed", button.value === this.#view);
    this.#window.parentNode.hidden = isSpace || ["resources", "limits"].includes(this.#view);
    this.#order.parentNode.hidden = this.#window.parentNode.hidden || this.#view === "watchers";
    this.#prefix.parentNode.hidden = !isSpace;
    this.#measure.hidden = !isSpace;
  }

  #fail(error) {
    const text = error.denied ? "Only users with the role root may see the load by key and by client." : error.message;
    this.#draw(alert(text));
  }

  #draw(content) {
    patch(this.#report, el("div", {}, content));
  }
}

function renderPlots({ rates, periodSeconds }) {
  const series = (name, field) => ({ name, values: rates.map((point) => point[field]) });
  return [
    plot("Requests per second", [series("all", "requests"), series("writes", "writes"), series("failed", "failed")], periodSeconds, rate),
    plot("Bytes per second", [series("sent", "sentBytes"), series("received", "receivedBytes")], periodSeconds, size),
    plot("Time per request", [{ name: "mean", values: rates.map(meanSeconds) }], periodSeconds, duration),
  ];
}

const meanSeconds = ({ micros, requests }) => requests && micros / requests / 1e6;
const name = (text) => (text ? el("span", { class: "name long" }, text) : "–");
const share = (part, total) => `${Math.round(total && (100 * part) / total)}%`;

function render(report) {
  // Every member has the same limits.
  if (report.view === "limits") report.members = [];
  const missing = report.members.filter((member) => member.error);
  const partial = report.members.filter((member) => member.partial);
  const renderTable = { watchers: renderWatchers, space: renderSpace, resources: renderResources, limits: renderLimits }[report.view] ?? renderRequests;
  const empty = { watchers: "No client watches keys.", space: "There are no keys.", limits: "No prefix has limits." }[report.view] ?? "There were no requests.";
  return [
    missing.map((member) => el("p", { class: "past" }, `The clients of ${member.name} are missing: ${member.error}.`)),
    partial.map((member) => el("p", { class: "past" }, `${member.name} started ${duration(member.seconds)} ago, so its earlier clients are missing.`)),
    report.rows.length ? renderTable(report) : el("p", {}, empty),
  ];
}

function renderRequests({ view, rows, total, seconds }) {
  const isClients = view === "clients";
  const columns = [
    [{ prefixes: "Prefix", clients: "Client", keys: "Key" }[view], (row) => name(row.name)],
    ["Load", (row) => share(row.load, total.load)],
    ["Requests", (row) => count(row.requests)],
    ["Writes", (row) => count(row.writes)],
    ["Failed", (row) => count(row.failed)],
    ["Received", (row) => size(row.receivedBytes)],
    ["Sent", (row) => size(row.sentBytes)],
    ["Time", (row) => duration(row.micros / 1e6)],
    view !== "keys" && ["Events", (row) => count(row.events)],
    isClients && ["Leases", (row) => count(row.leases)],
    isClients && ["New connections", (row) => count(row.connections)],
    isClients ? ["Main prefix", (row) => name(row.prefix)] : ["Main client", (row) => name(row.client)],
  ].filter(Boolean);
  return columnTable(`${count(total.requests)} requests in the last ${duration(seconds)}`, columns, rows);
}

function renderWatchers({ rows }) {
  return columnTable("Watch streams, by their lag", [
    ["Watcher", (row) => name(row.name)],
    ["State", (row) => el("span", { class: row.state === "lagging" && "error" }, row.state)],
    ["Lag", (row) => (row.lagSeconds ? duration(row.lagSeconds) : "–")],
    ["Revisions", (row) => count(row.lagRevisions)],
    ["Pending", (row) => size(row.pendingBytes)],
    ["Sent", (row) => size(row.sentBytes)],
    ["Watchers", (row) => count(row.watchers)],
    ["Member", (row) => row.member],
    ["Client", (row) => name(row.client)],
  ], rows);
}

function renderSpace({ rows, total, revision, compactRevision, exact, seconds }) {
  const compaction = compactRevision > 0 ? `compacted at ${count(compactRevision)}` : "never compacted";
  return [
    columnTable(`${size(total.liveBytes)} live and ${size(total.historyBytes)} of history at revision ${count(revision)}, ${compaction}`, [
      ["Prefix", (row) => name(row.name)],
      ["Share", (row) => share(row.bytes, total.bytes)],
      ["Live", (row) => size(row.liveBytes)],
      ["History", (row) => size(row.historyBytes)],
      ["Keys", (row) => count(row.keys)],
      ["Old versions", (row) => count(row.oldVersions)],
      ["Main key", (row) => name(row.key)],
      ["Main client", (row) => name(row.client)],
    ], rows),
    el("p", { class: "note" }, `The clients are the writers of the last ${duration(seconds)}.`),
    !exact && el("p", { class: "note" }, "There are too many prefixes for exact rows."),
  ];
}

function renderResources({ rows, seconds }) {
  const formats = { count, bytes: size, millicores: (value) => `${(value / 1000).toFixed(2)}\u00a0cores` };
  const amount = (field) => (row) => (row[field] === null ? "–" : formats[row.unit](row[field]));
  return columnTable(`Present use, with the most strained first; the quota has the writer of the last ${duration(seconds)}`, [
    ["Resource", (row) => name(row.name)],
    ["Member", (row) => row.member ?? "–"],
    ["Used", amount("used")],
    ["Limit", amount("limit")],
    ["Held", amount("held")],
    ["Main client", (row) => name(row.client)],
    ["Main prefix", (row) => name(row.prefix)],
  ], rows);
}

function renderLimits({ rows }) {
  const amount = (field, format) => (row) => (row[field] === null ? "–" : format(row[field]));
  return columnTable("Held and limited prefixes, with the fullest first", [
    ["Prefix", (row) => name(row.name)],
    ["Number", amount("number", String)],
    ["Used", amount("bytes", size)],
    ["History", amount("historyBytes", size)],
    ["Limit", amount("bytesMax", size)],
    ["Keys", amount("keys", count)],
    ["Key limit", amount("keysMax", count)],
    ["Rate limit per second", amount("writeBytesPerSecond", size)],
    ["Reverting to", amount("revertingTo", String)],
  ], rows);
}

function columnTable(caption, columns, rows) {
  return table(caption, columns.map(([title]) => title), rows.map((row) => columns.map(([, cell]) => cell(row))));
}
