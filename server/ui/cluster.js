// Combines the members' reports into the figures that the page shows. The findings come from the server.

export const own = (cluster) => cluster.members.find((member) => member.id === cluster.member);
export const name = (member) => member.name || member.id;

/** The highest index that any member knows to be committed. */
export const committed = (cluster) => Math.max(0, ...cluster.members.map((member) => member.report?.committed ?? 0));

/** The Unix time in a backup's name; null if the name contains no time. */
export function writtenAt(backup) {
  const [, ...parts] = backup.match(/^backup-(\d{4})(\d\d)(\d\d)T(\d\d)(\d\d)(\d\d)Z/) ?? [];
  return parts.length ? Date.UTC(parts[0], parts[1] - 1, ...parts.slice(2)) / 1000 : null;
}

/** The newest backup that any member knows, and the number of failures; null without a schedule. */
export function backups(cluster) {
  const known = cluster.members.map((member) => member.report?.backup).filter(Boolean);
  if (!known.length) return null;
  const leader = cluster.members.find((member) => member.id === cluster.leader);
  return {
    // Only the leader is certain to know the newest backup.
    current: Boolean(leader?.report?.backup),
    newest: known.map((backup) => backup.newest).sort().at(-1),
    failures: known.reduce((total, backup) => total + backup.failures, 0),
  };
}

/** All certificates, sorted by expiry. A certificate that several members share is listed once. */
export function certificates(cluster) {
  const found = new Map();
  for (const member of cluster.members) {
    for (const certificate of member.report?.certificates ?? []) {
      found.set(JSON.stringify(certificate), certificate);
    }
  }
  return [...found.values()].sort((one, other) => one.days - other.days);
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
