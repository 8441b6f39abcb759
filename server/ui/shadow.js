// The status of a shadow: a learner that follows an etcd cluster and compares its state with etcd's.

import { count, duration, el, plural, table } from "./dom.js";

function verdict({ stopped, waiting, isAlone, failure, etcdVersion }) {
  if (stopped) return ["alarm", "Stopped", `${stopped}. The log has the details. Remove this member.`];
  if (waiting) return [isAlone ? "good" : "warning", "Waiting", `${waiting}.`];
  const following = `this member follows etcd ${etcdVersion}`;
  return failure
    ? ["warning", "Not verified", `${following}, but ${failure}.`]
    : ["good", "Verified", `${following}, and has found no difference.`];
}

export function renderShadow(shadow) {
  const [kind, word, text] = verdict(shadow);
  const { keys, state } = shadow;
  const covered = ["lease", "user", "role", "member"].map((name) => plural(state[`${name}s`], name)).join(", ");
  const checks = [["Keys", keys, ""], ["Whole state", state, `; ${covered}`]];
  const rows = checks.map(([name, check, more]) => [
    name,
    check.passed ? `revision ${count(check.revision)}${more}` : "nothing yet",
    check.passed ? `${duration(Math.max(1, shadow.now - check.time))} ago` : "–",
    count(check.passed),
  ]);
  return [
    el("h1", {}, "Shadow"),
    el("div", { class: `verdict ${kind}`, role: "status" }, el("strong", {}, `${word}:`), ` ${text}`),
    el("div", {}, checks.filter(([, check]) => check.problem).map(([name, check]) =>
      el("details", { class: "problem warning", open: true }, el("summary", {}, `${name}: the last comparison had a problem`), el("p", {}, check.problem)))),
    el("section", { class: "wide" },
      table("Comparisons with etcd", ["Comparison", "Verified", "When", "Passed"], rows),
      el("p", { class: "note" }, `The shadow has applied entry ${count(shadow.applied)} and is at revision ${count(shadow.revision)}.`)),
  ];
}
