// The cluster status page. It is rendered from each response and patched into the DOM, which preserves the focus, the
// selection and a screen reader's position.

import { get } from "./api.js";
import { archive, backups, certificates, committed, name, own, writtenAt } from "./cluster.js";
import { count, duration, el, patch, plural, rate, size, svg, table } from "./dom.js";
import { Rates } from "./rates.js";
import { renderShadow } from "./shadow.js";

/** The polling interval in milliseconds. */
const INTERVAL = 3000;

const STAGES = {
  queue: "waiting to be processed",
  raft: "replication to a quorum",
  network: "round trip to another member",
  fsync: "syncing the log to disk",
  apply: "applying to the store",
  read: "reading keys",
  send: "sending the response",
  commit: "writing the database, in the background",
};

export class StatusPage {
  #root;
  #timer = null;
  #rates = new Rates();
  /** The latest response. */
  cluster = null;

  constructor(root) {
    this.#root = root;
  }

  start() {
    this.stop();
    const poll = async () => {
      const timer = this.#timer;
      try {
        const { cluster, shadow, outline } = await get("/ui/api/status");
        if (timer !== this.#timer) return;
        this.cluster = cluster ?? this.cluster;
        if (cluster) this.#rates.add(cluster);
        this.#draw(cluster ? render(cluster, this.#rates) : outline ? renderOutline(outline, this.cluster) : renderShadow(shadow));
      } catch (error) {
        if (timer !== this.#timer) return;
        this.#draw(renderError(error, this.cluster));
      }
      this.#timer = setTimeout(poll, INTERVAL);
    };
    this.#timer = setTimeout(poll, 0);
  }

  stop() {
    clearTimeout(this.#timer);
    this.#timer = null;
    this.#draw([el("h1", {}, "Status"), el("p", { class: "note" }, "Loading…")]);
  }

  #draw(page) {
    patch(this.#root, el("div", {}, page));
    this.#root.setAttribute("aria-busy", "false");
  }
}

/** The URL of a member's status page; undefined if the member has no HTTP client URL. */
function page(member) {
  const url = member.clientURLs.find((url) => /^https?:\/\//.test(url));
  return url && `${url.replace(/\/$/, "")}/ui`;
}

function otherMembers(cluster) {
  const others = (cluster?.members ?? []).filter((member) => member.id !== cluster.member && page(member));
  return others.length > 0 && el("section", {},
    el("h2", {}, "Try another member"),
    el("ul", { class: "links" }, others.map((member) => el("li", {}, el("a", { href: page(member) }, name(member))))));
}

function renderError(error, cluster) {
  return [
    el("h1", {}, "Status"),
    el("div", { class: "verdict alarm", role: "alert" }, el("strong", {}, error.message), " Retrying automatically."),
    otherMembers(cluster),
  ];
}

/** The page of a member that cannot check a login. `cluster` is the last that it has described. */
function renderOutline(outline, cluster) {
  const modes = outline.modes.join(", ").replaceAll("_", " ") || "no quorum confirms its users";
  return [
    el("h1", {}, "Status"),
    el("div", { class: "verdict alarm", role: "status" }, el("strong", {}, `This member is not ready: ${modes}.`), " It shows more once it knows who may see that."),
    findings({ findings: outline.findings, unchecked: [] }),
    otherMembers(outline.members.length ? outline : cluster),
  ];
}

function render(cluster, rates) {
  return [
    el("h1", {}, "Status"),
    verdict(cluster.diagnosis),
    findings(cluster.diagnosis),
    cluster.others && otherMembers({ members: cluster.others }),
    figures(cluster, rates),
    el("section", { class: "wide" }, members(cluster, rates)),
    el("div", { class: "columns" },
      el("section", {}, latencies(rates)),
      el("section", {}, el("h2", {}, "Backups"), archiveState(cluster), backupState(cluster), certificateState(cluster))),
  ];
}

/** The style of each severity that needs attention. */
const STYLES = { critical: "alarm", warning: "warning" };

function verdict({ severity, verdict, summary }) {
  return el("div", { class: `verdict ${STYLES[severity] ?? "good"}`, role: "status" }, el("strong", {}, `${verdict}:`), ` ${summary}`);
}

function findings({ findings, unchecked }) {
  const entry = ({ kind, severity, title, evidence, advice, commands, manual }, at) =>
    // With another ID, a finding does not inherit the closed state of the one that had its place.
    el("details", { id: `${severity}-${kind}-${at}`, class: STYLES[severity] ? `problem ${STYLES[severity]}` : "notice", "data-kind": kind, open: severity in STYLES },
      el("summary", {}, title),
      // The figures change with each poll, and a screen reader must not repeat them.
      el("p", { "aria-live": "off" }, evidence),
      el("p", {}, `${advice} See ${manual}.`),
      el("pre", { tabindex: 0, "aria-label": "Commands" }, commands.join("\n")));
  return el("div", { "aria-live": "polite", "aria-label": "Findings", role: "group", hidden: !findings.length && !unchecked.length },
    findings.map(entry),
    unchecked.length > 0 && el("details", { class: "notice" }, el("summary", {}, "Not checked"), unchecked.map((text) => el("p", {}, text))));
}

/** The modes in which a member still follows the leader. In any other, its counters may stand still. */
const FOLLOWING = ["learner", "shadow", "transition", "migration_target", "disk_on_reserve"];

const isCurrent = (report) => report.leader !== "0" && report.modes.every((mode) => FOLLOWING.includes(mode));

function figures(cluster, rates) {
  const report = own(cluster)?.report;
  if (!report) return null;
  const figure = (label, value, ...more) => el("div", { class: "figure" }, el("dt", {}, label), el("dd", {}, el("span", { class: "value" }, value), ...more));
  const limit = report.quota > 0 ? report.quota : null;
  const reusable = report.dbSize - report.dbSizeInUse;
  const old = el("p", { class: "old", hidden: isCurrent(report) }, "These figures are from this member's own data, which may be outdated.");
  return [old, el("dl", { class: "figures" },
    figure("Writes per second", rate(rates.writes(cluster)), line(rates.points, "writes")),
    figure("Reads per second", rate(rates.total("reads")), line(rates.points, "reads")),
    figure("Database", size(report.dbSize),
      limit && el("meter", { min: 0, max: limit, high: 0.8 * limit, optimum: 0, value: report.dbSize, "aria-label": "Share of the quota" }),
      el("span", { class: "note" }, limit ? `of ${size(limit)}` : "no quota", reusable > 0.1 * report.dbSize && `, ${size(reusable)} reusable`)),
    figure("Keys", count(report.keys), el("span", { class: "note" }, `revision ${count(report.revision)}, `, report.compacted > 0 ? `compacted at ${count(report.compacted)}` : "never compacted")),
    figure("Leases", count(report.leases), el("span", { class: "note" }, plural(report.watchers, "watcher"))))];
}

/** A chart of the last few minutes. Screen readers skip it, because the figure next to it has the current value. */
function line(points, field) {
  const values = points.map((sample) => sample[field] ?? 0);
  const highest = Math.max(1, ...values);
  const point = (value, at) => `${(100 * at) / Math.max(1, values.length - 1)},${(22 - (20 * value) / highest).toFixed(1)}`;
  return svg("svg", { viewBox: "0 0 100 24", preserveAspectRatio: "none", class: "line", "aria-hidden": "true" },
    svg("polyline", { points: values.map(point).join(" ") }));
}

const ROLES = { leader: "Leader", follower: "Follower", learner: "Learner", candidate: "Candidate" };

/** The release and the commit of a member. */
const version = (report) => [report.version, " ", el("span", { class: "note" }, `(${report.commit})`)];

/** A member needs a few writes within the last minute to measure its syncs. A sync that hangs is not among them. */
function syncTime(report) {
  if (report?.modes.includes("log_hangs")) return "hangs";
  if (!report?.recent) return "–";
  return report.recent.sync === null ? "idle" : duration(report.recent.sync);
}

function members(cluster, rates) {
  const last = committed(cluster);
  // Members are polled concurrently, but their counters are up to 100 ms old, so a small lag is only noise.
  const noise = 0.2 * (rates.writes(cluster) ?? 0);
  const sorted = [...cluster.members].sort((one, other) => name(one).localeCompare(name(other), "en", { numeric: true }));
  const rows = sorted.map((member) => {
    const { report } = member;
    const here = member.id === cluster.member;
    const link = page(member);
    const label = here || !link ? name(member) : el("a", { href: link }, name(member));
    const finding = cluster.diagnosis.findings.find(({ members, severity }) => severity !== "notice" && members.includes(name(member)));
    const severity = finding?.severity ?? (report?.leader === "0" ? "critical" : null);
    const state = !member.up
      ? el("span", { class: "state down" }, "Unreachable")
      : el("span", { class: `state ${severity ? `sick-${severity}` : "up"}`, title: finding?.title }, report?.modes.includes("log_lost") ? "Not voting" : ROLES[report?.role] ?? "Reachable");
    // The other modes of a member without a database only follow from that loss.
    const all = report?.modes?.includes("database_lost") ? ["database_lost"] : report?.modes ?? [];
    const modes = all.filter((mode) => mode !== "learner").join(", ").replaceAll("_", " ");
    const behind = report ? Math.max(0, last - report.applied) : null;
    const reads = rates.of(member.id, "reads");
    return [
      [label, here && el("span", { class: "note" }, " (this member)")],
      [state, modes && el("span", { class: "note" }, ` (${modes})`)],
      behind === null ? "–" : behind > noise ? plural(behind, "entry", "entries") : isCurrent(report) ? "none" : "unknown",
      syncTime(report),
      report ? rate(reads) : "–",
      report ? size(report.dbSize) : "–",
      report?.volume ? size(report.volume.free) : "–",
      report ? version(report) : "–",
    ];
  });
  return table("Members", ["Member", "State", "Replication lag", "Sync time", "Reads per second", "Database", "Free disk", "Version"], rows);
}

function latencies(rates) {
  const shown = (seconds) => (seconds === null ? "–" : duration(seconds));
  const rows = rates.latencies().map(({ name, median, p99 }) => [
    [el("span", { class: "stage" }, name), " ", el("span", { class: "note" }, STAGES[name] ?? "")],
    shown(median),
    shown(p99),
  ]);
  return [
    table("Latency by stage", ["Stage", "Median", "p99"], rows),
    el("p", { class: "note" }, "Measured on this member during the last minute."),
  ];
}

function archiveState(cluster) {
  const state = archive(cluster);
  if (!state) return el("p", {}, "There is no continuous archive. ", el("code", {}, "--archive-url"), " enables it.");
  const lag = state.lag ? `The oldest unarchived write is ${duration(state.lag)} old.` : "The archive is up to date.";
  const age = Math.max(0, Math.round(Date.now() / 1000 - state.verified));
  return el("p", {}, lag, " ", state.verified ? `The last verification was ${duration(age)} ago.` : "The archive was never verified.");
}

function backupState(cluster) {
  const state = backups(cluster);
  if (!state) return el("p", {}, "No backups are scheduled. ", el("code", {}, "--backup-dir"), " enables them.");
  const written = writtenAt(state.newest);
  const none = state.current ? "There is no backup yet." : "Unknown: the leader tracks backups, and no leader is reachable.";
  const age = written === null ? none : `The newest backup was written ${duration(Math.max(0, Math.round(Date.now() / 1000 - written)))} ago.`;
  return [
    el("p", {}, age),
    state.failures > 0 && el("p", {}, `${plural(state.failures, "attempt")} failed since the members started.`),
  ];
}

function certificateState(cluster) {
  const found = certificates(cluster);
  if (!found.length) return [el("h2", {}, "Certificates"), el("p", {}, "None: connections are not encrypted.")];
  return table("Certificates", ["Used for", "Subject", "Expires in"],
    found.map(({ usage, subject, days }) => [usage, el("span", { class: "long" }, subject), plural(days, "day")]));
}
