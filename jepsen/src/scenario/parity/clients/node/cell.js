// One cell of npm's etcd3 with its default retries. The file protocol.rs describes the argument, the input and the output.
// The program handles every documented error. Any other exception ends the process, as it would end an application.
const fs = require('fs');
const readline = require('readline');
const tls = require('tls');
const { Etcd3 } = require('etcd3');
const { ConnectionPool } = require('etcd3/lib/connection-pool');

const TTL_SECONDS = 10;
const REQUEST_TIMEOUT_MS = 10000;
const [name, endpoints] = process.argv[2].split('=');

// gRPC gives an endpoint's IP address as the TLS server name, which Node.js refuses. The certificate is checked against `host`.
const connectTls = tls.connect;
tls.connect = ({ servername, ...options }, listener) => connectTls({ ...options, host: servername }, listener);

function report(kind, number, error) {
  const message = error ? JSON.stringify(String(error)) : '';
  console.log([Date.now(), name, kind, number, message].join('\t'));
}

function connect() {
  const options = {
    // The library's deterministic order begins with the last host.
    hosts: endpoints.split(',').reverse(),
    defaultCallOptions: call => (call.isStream ? {} : { deadline: Date.now() + REQUEST_TIMEOUT_MS }),
  };
  const password = process.env.PARITY_PASSWORD;
  if (password) {
    options.auth = { username: 'application', password };
    options.credentials = {
      rootCertificate: fs.readFileSync('ca.pem'),
      certChain: fs.readFileSync('nameless.pem'),
      privateKey: fs.readFileSync('nameless-key.pem'),
    };
  }
  return new Etcd3(options);
}

async function request(client, number) {
  const operation = number % 2 === 0 ? client.put(`put/${name}/${number}`).value('') : client.get(`key/${number}`);
  try {
    await operation.exec();
    report('response', number);
  } catch (error) {
    report('response', number, error);
  }
}

async function main() {
  // The watch opens at the first endpoint.
  ConnectionPool.deterministicOrder = true;
  const client = connect();
  const lease = client.lease(TTL_SECONDS);
  lease.on('lost', error => report('lost', 0, error));
  await lease.put(`lease/${name}`).value('');
  const watcher = await client.watch().key('tick').create();
  watcher.on('put', pair => report('event', pair.version));
  watcher.on('error', error => report('ended', 0, error));
  ConnectionPool.deterministicOrder = false;
  report('ready', 0);
  readline.createInterface(process.stdin).on('line', line => request(client, Number(line)));
}

main();
