// A daemon that starts numbered jobs while it is the leader. No job may start twice. It uses the package etcd3.
//
// The daemon exits after any error and when its lease is lost, and relies on a supervisor. That is too late for a write
// that is already on its way. With --fixed, each write also compares the leader's key.
const os = require("node:os");
const { setTimeout: sleep } = require("node:timers/promises");
const { Etcd3 } = require("etcd3");

const TTL = 10;
const client = new Etcd3({ hosts: process.env.LAB_ENDPOINTS.split(",") });

function giveUp(error) {
  console.error(error.message);
  process.exit(1);
}

// Returns the revision at which this copy has become the leader.
async function campaign() {
  const lease = client.lease(TTL);
  lease.on("lost", giveUp);
  const id = await lease.grant();
  for (;; await sleep(500)) {
    const claim = client.put("leader").value(os.hostname()).lease(id);
    const response = await client.if("leader", "Create", "==", 0).then(claim).commit();
    if (response.succeeded) return response.header.revision;
  }
}

async function main() {
  const elected = await campaign();
  for (;; await sleep(500)) {
    const job = Number(await client.get("last-job").string()) + 1;
    const put = client.put("last-job").value(job);
    if (!process.argv.includes("--fixed")) {
      await put.exec();
    } else if (!(await client.if("leader", "Create", "==", elected).then(put).commit()).succeeded) {
      throw new Error("another copy is the leader");
    }
    console.log("job", job);
  }
}

main().catch(giveUp);
