// What is wrong with the cluster, and what to do about it. `docs/alarms.md` and `docs/members.md` say more.

import { duration, plural, size } from "./dom.js";

/** Days before the end of a certificate from which on it is a problem. */
const CERTIFICATE_DAYS = 30;
/** Seconds that a backup may be late. */
const BACKUP_LATE = 900;
/** Entries that a member may be behind. */
const BEHIND_MAX = 5000;

const ALARMS = {
  NOSPACE: {
    title: "NOSPACE: the database is full, and writes are refused",
    text: "Reads and deletions work. Remove old revisions, give their space back, then disarm the alarm. If the keys themselves need the space, start the members with a larger --quota-backend-bytes first.",
    commands: (report) => [`cairnctl compact ${report?.revision ?? "REVISION"}`, "cairnctl defrag --cluster", "cairnctl alarm disarm"],
  },
  CORRUPT: {
    title: "CORRUPT: the data of a member differs from that of the others",
    text: "Writes are refused. Compare the members, replace the one whose hash differs, then disarm the alarm. If no majority agrees, restore a backup.",
    commands: () => ["cairnctl endpoint hashkv --cluster", "cairnctl alarm disarm"],
  },
};

export const own = (cluster) => cluster.members.find((member) => member.id === cluster.member);
export const name = (member) => member.name || member.id;

/** The highest index that any member knows to be committed. */
export const committed = (cluster) => Math.max(0, ...cluster.members.map((member) => member.report?.committed ?? 0));

/** When a backup was written, by its name; null if it has none. */
export function writtenAt(backup) {
  const [, ...parts] = backup.match(/^backup-(\d{4})(\d\d)(\d\d)T(\d\d)(\d\d)(\d\d)Z/) ?? [];
  return parts.length ? Date.UTC(parts[0], parts[1] - 1, ...parts.slice(2)) / 1000 : null;
}

/** The newest backup that any member knows, with when one was due and what failed; null without a schedule. */
export function backups(cluster) {
  const known = cluster.members.map((member) => member.report?.backup).filter(Boolean);
  if (!known.length) return null;
  const sum = (field) => known.reduce((total, backup) => total + backup[field], 0);
  const leader = cluster.members.find((member) => member.id === cluster.leader);
  return {
    // Who does not lead may know old ones only.
    current: Boolean(leader?.report?.backup),
    newest: known.map((backup) => backup.newest).sort().at(-1),
    due: Math.max(...known.map((backup) => backup.due)),
    failures: sum("failures"),
    commandFailures: sum("commandFailures"),
  };
}

/** All certificates, those that end first first. The same one on several members is one. */
export function certificates(cluster) {
  const found = new Map();
  for (const member of cluster.members) {
    for (const certificate of member.report?.certificates ?? []) {
      const key = JSON.stringify(certificate);
      if (!found.has(key)) found.set(key, { ...certificate, members: [] });
      found.get(key).members.push(name(member));
    }
  }
  return [...found.values()].sort((one, other) => one.days - other.days);
}

function ofMembers(cluster) {
  const voters = cluster.members.filter((member) => !member.learner);
  const up = voters.filter((member) => member.up).length;
  const majority = Math.floor(voters.length / 2) + 1;
  const found = [];
  if (/^0*$/.test(cluster.leader)) {
    found.push({
      alarm: true, title: "There is no leader, and writes fail",
      text: up < majority
        ? `${up} of ${plural(voters.length, "voting member")} can be reached, and ${majority} are needed. Start the others.`
        : "This lasts for a moment after the loss of a leader. Otherwise look at the connections between the members, and at their disks.",
    });
  }
  for (const member of cluster.members.filter((member) => !member.up)) {
    found.push({
      title: `${name(member)} does not answer`,
      text: [
        up === majority && !member.learner && "The cluster stops if one more member fails.",
        "Start it again; if its disk is lost, replace it.",
      ].filter(Boolean).join(" "),
      commands: [`cairnctl member replace ${member.id} NEWNAME --peer-urls=URL`],
    });
  }
  for (const member of cluster.members) {
    const { applied, leader } = member.report ?? {};
    const behind = committed(cluster) - applied;
    if (behind > BEHIND_MAX) {
      found.push({ title: `${name(member)} is far behind`, text: "It catches up by itself, unless its disk or its network is too slow." });
    }
    if (leader && leader !== cluster.leader && !/^0*$/.test(cluster.leader)) {
      found.push({ title: `${name(member)} does not follow the leader`, text: "This lasts for a moment after an election. Otherwise look at its connections to the other members." });
    }
  }
  return found;
}

function ofDatabase(cluster) {
  return cluster.members.flatMap((member) => {
    const { dbSize, quota } = member.report ?? {};
    if (!(quota > 0) || dbSize < 0.8 * quota || cluster.alarms.some(({ alarm }) => alarm === "NOSPACE")) return [];
    return [{
      title: `The database of ${name(member)} has nearly reached its quota`,
      text: `It has ${size(dbSize)} of ${size(quota)}. Writes stop when it is full. Remove old revisions and defragment, or raise --quota-backend-bytes; --auto-compaction-retention removes old revisions regularly.`,
      commands: [`cairnctl compact ${member.report.revision}`, "cairnctl defrag --cluster"],
    }];
  });
}

function ofBackups(cluster, now) {
  const found = [];
  const state = backups(cluster);
  if (!state) return found;
  if (state.current && (writtenAt(state.newest) ?? 0) < state.due && now - state.due > BACKUP_LATE) {
    found.push({ title: "A backup is missing", text: `One was due ${duration(now - state.due)} ago. The leader's log says why.` });
  }
  if (state.commandFailures) {
    found.push({ title: "The command after a backup has failed", text: "The backup itself is sound. The leader's log has the command's last words." });
  }
  return found;
}

/** Everything that an operator should know, alarms first. */
export function problems(cluster, now) {
  const alarms = cluster.alarms.map(({ alarm, member }) => {
    const { title, text, commands } = ALARMS[alarm] ?? { title: alarm, text: "", commands: () => [] };
    const raised = cluster.members.find(({ id }) => id === member);
    return { alarm: true, title: `${title} (raised by ${raised ? name(raised) : member})`, text, commands: commands(own(cluster)?.report) };
  });
  const expiring = certificates(cluster).filter((certificate) => certificate.days < CERTIFICATE_DAYS).map((certificate) => ({
    alarm: certificate.days < 0,
    title: certificate.days < 0
      ? `A certificate has expired (${certificate.usage})`
      : `A certificate expires in ${plural(certificate.days, "day")} (${certificate.usage})`,
    text: `${certificate.subject}, used by ${certificate.members.join(", ")}. Replace its files: members read them again by themselves.`,
  }));
  const migrating = cluster.migrating
    ? [{ title: "This cluster is the target of a migration", text: "It serves no clients until the migration is finished." }]
    : [];
  const held = cluster.heldLeases > 0 && !cluster.migrating
    ? [{ title: "Leases copied by a migration do not expire", text: "Stop the old cluster, then run cairnctl migrate --to URL --source-stopped." }]
    : [];
  const found = [...alarms, ...ofMembers(cluster), ...ofDatabase(cluster), ...expiring, ...ofBackups(cluster, now), ...migrating, ...held];
  return found.sort((one, other) => Boolean(other.alarm) - Boolean(one.alarm));
}
