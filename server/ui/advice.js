// Detects problems in the cluster and suggests remedies. `docs/alarms.md` and `docs/members.md` have the details.

import { duration, plural, size } from "./dom.js";

/** A certificate that expires within this many days is reported. */
const CERTIFICATE_DAYS = 30;
/** A backup that is overdue by more than this many seconds is reported. */
const BACKUP_LATE = 900;
/** The age in seconds below which a gap in the archive is reported. */
const GAP_RECENT = 86400;
/** The ages in seconds above which an unarchived write and the last verification are reported. */
const ARCHIVE_LATE = 60;
const VERIFICATION_LATE = 2 * 86400;
/** A member that lags by more than this many entries is reported. */
const BEHIND_MAX = 5000;

/** NOSPACE has this member ID if full disks have caused it. */
const FULL_DISKS_ID = "d15c";
const FULL_DISKS = {
  alarm: true,
  title: "NOSPACE: no quorum of running members has free disk space, and writes are rejected",
  text: "Start the members that are down, enlarge the full volumes, or compact old revisions. The alarm then ends by itself.",
};

const ALARMS = {
  NOSPACE: {
    title: "NOSPACE: the database is full, and writes are rejected",
    text: "Reads and deletions still work. Compact old revisions, defragment, then disarm the alarm. If the keys themselves need the space, restart the members with a larger --quota-backend-bytes first.",
    commands: (report) => [`cairnctl compact ${report?.revision ?? "REVISION"}`, "cairnctl defrag --cluster", "cairnctl alarm disarm"],
  },
  CORRUPT: {
    title: "CORRUPT: a member's data differs from the other members'",
    text: "Writes are rejected. Compare the hashes, replace the member whose hash differs, then disarm the alarm. If no majority agrees, restore a backup.",
    commands: () => ["cairnctl endpoint hashkv --cluster", "cairnctl alarm disarm"],
  },
};

export const own = (cluster) => cluster.members.find((member) => member.id === cluster.member);
export const name = (member) => member.name || member.id;

/** The highest index that any member knows to be committed. */
export const committed = (cluster) => Math.max(0, ...cluster.members.map((member) => member.report?.committed ?? 0));

/** The Unix time in a backup's name; null if the name contains no time. */
export function writtenAt(backup) {
  const [, ...parts] = backup.match(/^backup-(\d{4})(\d\d)(\d\d)T(\d\d)(\d\d)(\d\d)Z/) ?? [];
  return parts.length ? Date.UTC(parts[0], parts[1] - 1, ...parts.slice(2)) / 1000 : null;
}

/** The newest backup that any member knows, the last due time and the failure counts; null without a schedule. */
export function backups(cluster) {
  const known = cluster.members.map((member) => member.report?.backup).filter(Boolean);
  if (!known.length) return null;
  const sum = (field) => known.reduce((total, backup) => total + backup[field], 0);
  const leader = cluster.members.find((member) => member.id === cluster.leader);
  return {
    // Only the leader is certain to know the newest backup.
    current: Boolean(leader?.report?.backup),
    newest: known.map((backup) => backup.newest).sort().at(-1),
    due: Math.max(...known.map((backup) => backup.due)),
    failures: sum("failures"),
    commandFailures: sum("commandFailures"),
  };
}

/** All certificates, sorted by expiry. A certificate that several members share is listed once. */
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

const hasLeader = (cluster) => !/^0*$/.test(cluster.leader);

/** The numbers of voters, of reachable voters and of voters needed, and whether this member has lost the quorum. */
export function quorum(cluster) {
  const voters = cluster.members.filter((member) => !member.learner);
  const up = voters.filter((member) => member.up).length;
  const majority = Math.floor(voters.length / 2) + 1;
  return { voters: voters.length, up, majority, lost: up < majority && !hasLeader(cluster) };
}

function memberProblems(cluster) {
  const { voters, up, majority, lost } = quorum(cluster);
  const found = [];
  if (lost) {
    found.push({
      alarm: true, title: "There is no quorum, and writes fail",
      text: `This member reaches ${up} of ${plural(voters, "voting member")}, and a quorum needs ${majority}. `
        + "Restart the other members and check the network: they may still have a quorum without this member. "
        + "If a majority is permanently lost, restart one surviving member with --force-new-cluster, or restore a backup.",
    });
  } else if (!hasLeader(cluster)) {
    found.push({
      alarm: true, title: "There is no leader, and writes fail",
      text: "This is normal during an election. If it persists, check the connections between the members, and their disks.",
    });
  }
  // Replacing a member is a membership change, which needs a quorum.
  const canReplace = up >= majority;
  for (const member of cluster.members.filter((member) => !member.up)) {
    found.push({
      title: `${name(member)} is unreachable`,
      text: [
        up === majority && !member.learner && "The cluster stops if one more member fails.",
        canReplace ? `Restart ${name(member)}, or replace it if its disk is lost.` : `Restart ${name(member)}. The membership cannot change without a quorum.`,
      ].filter(Boolean).join(" "),
      commands: canReplace ? [`cairnctl member replace ${member.id} NEWNAME --peer-urls=URL`] : [],
    });
  }
  for (const member of cluster.members) {
    const { applied, leader } = member.report ?? {};
    const behind = committed(cluster) - applied;
    if (behind > BEHIND_MAX) {
      found.push({ title: `${name(member)} is far behind`, text: "It will catch up unless its disk or its network is too slow." });
    }
    if (leader && leader !== cluster.leader && hasLeader(cluster)) {
      found.push({ title: `${name(member)} does not follow the leader`, text: "This is normal just after an election. If it persists, check its connections to the other members." });
    }
  }
  return found;
}

/** One problem for each pair of members whose direct link is down, in one direction or in both. */
function linkProblems(cluster) {
  const named = (id) => name(cluster.members.find((member) => member.id === id) ?? { id });
  const found = new Map();
  for (const member of cluster.members) {
    for (const [peer, via] of member.report?.relays ?? []) {
      const [one, other] = [member.id, peer].map(named).sort();
      found.set([member.id, peer].sort().join(), {
        title: `The link between ${one} and ${other} is down`,
        text: `${named(via)} relays their messages. Check the routes, firewalls and peer certificates between the two members.`,
      });
    }
  }
  return [...found.values()];
}

function databaseProblems(cluster) {
  return cluster.members.flatMap((member) => {
    const { dbSize, quota } = member.report ?? {};
    if (!(quota > 0) || dbSize < 0.8 * quota || cluster.alarms.some(({ alarm }) => alarm === "NOSPACE")) return [];
    return [{
      title: `The database of ${name(member)} has nearly reached its quota`,
      text: `It uses ${size(dbSize)} of ${size(quota)}. Writes stop when it is full. Compact old revisions and defragment, or raise --quota-backend-bytes; --auto-compaction-retention compacts periodically.`,
      commands: [`cairnctl compact ${member.report.revision}`, "cairnctl defrag --cluster"],
    }];
  });
}

/** The age of the oldest unarchived write, and the time of the last verification or 0; null without an archive. */
export function archive(cluster) {
  const members = cluster.members.filter((member) => member.report?.archive);
  if (!members.length) return null;
  // A follower learns of the archive's progress only every ten seconds.
  const leader = members.find((member) => member.id === member.report.leader);
  const most = (field) => Math.max(...members.map((member) => member.report.archive[field]));
  return { lag: leader?.report.archive.lag ?? most("lag"), verified: most("verified") };
}

function archiveProblems(cluster, now) {
  const found = cluster.members.filter((member) => member.report?.archive?.lag > ARCHIVE_LATE).map((member) => ({
    title: `The archive is behind ${name(member)}`,
    text: `A write has waited for ${duration(member.report.archive.lag)}. See the logs of this member and of the leader for the reason.`,
  }));
  for (const member of cluster.members) {
    const { failure, gap } = member.report?.archive ?? {};
    if (failure) found.push({ title: `Archiving fails on ${name(member)}`, text: failure });
    if (gap && now - gap < GAP_RECENT) {
      found.push({ title: "The archive has a gap", text: `Some writes cannot be restored. The log of ${name(member)} has their revisions.`, commands: ["cairnctl backup list URL"] });
    }
  }
  const verified = archive(cluster)?.verified;
  if (verified && now - verified > VERIFICATION_LATE) {
    found.push({ title: "The archive needs a verification", text: "No restore was tested in the last two days.", commands: ["cairnctl backup verify URL"] });
  }
  return found;
}

function backupProblems(cluster, now) {
  const found = [];
  const state = backups(cluster);
  if (!state) return found;
  if (state.current && (writtenAt(state.newest) ?? 0) < state.due && now - state.due > BACKUP_LATE) {
    found.push({ title: "A backup is missing", text: `A backup was due ${duration(now - state.due)} ago. See the leader's log for the reason.` });
  }
  if (state.commandFailures) {
    found.push({ title: "The backup command failed", text: "The backup itself is intact. See the leader's log for the command's output." });
  }
  return found;
}

/** All current problems, alarms first. */
export function problems(cluster, now) {
  const alarms = cluster.alarms.map(({ alarm, member }) => {
    if (alarm === "NOSPACE" && member === FULL_DISKS_ID) return FULL_DISKS;
    const { title, text, commands } = ALARMS[alarm] ?? { title: alarm, text: "", commands: () => [] };
    const raised = cluster.members.find(({ id }) => id === member);
    return { alarm: true, title: `${title} (raised by ${raised ? name(raised) : member})`, text, commands: commands(own(cluster)?.report) };
  });
  const expiring = certificates(cluster).filter((certificate) => certificate.days < CERTIFICATE_DAYS).map((certificate) => ({
    alarm: certificate.days < 0,
    title: certificate.days < 0
      ? `A certificate has expired (${certificate.usage})`
      : `A certificate expires in ${plural(certificate.days, "day")} (${certificate.usage})`,
    text: `${certificate.subject}, used by ${certificate.members.join(", ")}. Replace its files: members reload them automatically.`,
  }));
  const migrating = cluster.migrating
    ? [{ title: "This cluster is the target of a migration", text: "It serves no clients until the migration is finished." }]
    : [];
  const held = cluster.heldLeases > 0 && !cluster.migrating
    ? [{ title: "Leases copied by a migration do not expire", text: "Stop the old cluster, then run cairnctl migrate --to URL --source-stopped." }]
    : [];
  const found = [...alarms, ...memberProblems(cluster), ...linkProblems(cluster), ...databaseProblems(cluster), ...expiring, ...archiveProblems(cluster, now), ...backupProblems(cluster, now), ...migrating, ...held];
  return found.sort((one, other) => Boolean(other.alarm) - Boolean(one.alarm));
}
