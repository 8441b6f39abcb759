# The preStop hook of cairn-2, with three real members. A stand-in for the API server reports the replicas in a file.
mount -t tmpfs none /run
account=/run/secrets/kubernetes.io/serviceaccount
mkdir -p $account
echo default | tee $account/namespace >$account/token
new=(openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes)
"${new[@]}" -subj /CN=ca -keyout ca.key -out $account/ca.crt
"${new[@]}" -subj /CN=api -keyout api.key -out api.crt -CA $account/ca.crt -CAkey ca.key \
    -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1
cat >api.py <<'END'
import http.server, json, ssl

class Api(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        status, replicas = map(int, open("state").read().split())
        body = json.dumps({"spec": {"replicas": replicas}}).encode()
        self.send_response(status)
        self.send_header("Content-Length", len(body))
        self.end_headers()
        self.wfile.write(body)

context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain("api.crt", "api.key")
server = http.server.HTTPServer(("127.0.0.1", 6443), Api)
server.socket = context.wrap_socket(server.socket, server_side=True)
server.serve_forever()
END
# Usage: respond STATUS REPLICAS
respond() { echo "$*" >next; mv next state; }
respond 200 3
printf '%s\n' '127.0.0.1 localhost' '127.0.1.10 cairn-0.cairn' '127.0.1.11 cairn-1.cairn' '127.0.1.12 cairn-2.cairn' >hosts
mount --bind hosts /etc/hosts
start api python3 api.py
eventually curl -fsS --noproxy '*' --cacert $account/ca.crt https://127.0.0.1:6443/

# Usage: start_member ORDINAL
start_member() {
    start "cairn-$1" "$BIN/cairn" --name="cairn-$1" --data-dir="data-$1" --unsafe-no-fsync \
        --listen-client-urls="http://127.0.1.1$1:2379" --advertise-client-urls="http://cairn-$1.cairn:2379" \
        --listen-peer-urls="http://127.0.1.1$1:2380" --initial-advertise-peer-urls="http://cairn-$1.cairn:2380" \
        --initial-cluster=cairn-0=http://cairn-0.cairn:2380,cairn-1=http://cairn-1.cairn:2380,cairn-2=http://cairn-2.cairn:2380
}
hook=(env ETCD_NAME=cairn-2 ETCD_DATA_DIR=data-2 ETCD_ADVERTISE_CLIENT_URLS=http://cairn-2.cairn:2379
    ETCD_INITIAL_ADVERTISE_PEER_URLS=http://cairn-2.cairn:2380 KUBERNETES_SERVICE_HOST=127.0.0.1 KUBERNETES_SERVICE_PORT=6443
    "$BIN/cairnctl" pod leave)
expect_hold() {
    rm -f hook.log
    start hook "${hook[@]}"
    eventually grep 'the quorum needs this pod' hook.log
    kill -0 "$pid_hook"
}
expect_release() {
    eventually exited hook
    wait "$pid_hook"
}

for ordinal in 0 1 2; do start_member $ordinal; done
for ordinal in 0 1 2; do eventually healthy 127.0.1.1$ordinal:2379; done
start hook "${hook[@]}"
expect_release

stop cairn-0
expect_hold
start_member 0
expect_release

# The hold outlasts an outage of Kubernetes with more failures than a refusal takes, and ends when the cluster is stopped.
stop cairn-0
expect_hold
respond 503 0
eventually awk '/" 503 / { count++ } END { exit count < 7 }' api.log
kill -0 "$pid_hook"
respond 200 0
expect_release
