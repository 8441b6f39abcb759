"""The scenarios. Members, proxies and clients keep their default timeouts."""
import os
import shutil
import socket
import subprocess
import sys
import time
from pathlib import Path

from hosts import CLIENT, MEMBERS, Network, address, on, run

TIMEOUT = 40


def spawn(name, host, line):
    with open(f"{name}.log", "w") as log:
        return subprocess.Popen([*on(host), os.environ["SERVER"], *line.split()], stdout=log, stderr=log)


def ctl(endpoints, line):
    """Repeats a command until it succeeds, and returns its output."""
    deadline = time.monotonic() + TIMEOUT
    tls = ["--cacert=cert.pem", "--cert=cert.pem", "--key=key.pem"] if endpoints.startswith("https") else []
    while True:
        done = subprocess.run([os.environ["CTL"], "--endpoints", endpoints, *tls, *line.split()], capture_output=True, text=True)
        if done.returncode == 0:
            return done.stdout.strip()
        assert time.monotonic() < deadline, f"{line} at {endpoints}: {done.stderr}"
        time.sleep(0.2)


class Cluster:
    def __init__(self, version=4, advertised="m{}.test", listed=None, certificate=None):
        self.literal = address(4, "{}") if version == 4 else f"[{address(6, '{}')}]"
        self.advertised, self.listed = advertised, listed or advertised
        self.scheme, self.flags, self.processes = "http", "", {}
        if certificate:
            names = ",".join(certificate + [f"IP:{address(version, CLIENT)}"])
            run("openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=member -keyout key.pem "
                f"-out cert.pem -addext subjectAltName={names}")
            flags = "cert-file=cert.pem", "key-file=key.pem", "trusted-ca-file=cert.pem", "client-cert-auth"
            self.scheme, self.flags = "https", " ".join(f"--{flag} --peer-{flag}" for flag in flags)

    def url(self, form, host, port=2379):
        return f"{self.scheme}://{form.format(host)}:{port}"

    def local_ctl(self, host, line):
        """Runs a command without a look-up, unless the certificate needs the name."""
        return ctl(self.url(self.advertised if self.flags else self.literal, host), line)

    def start(self, host, members=MEMBERS, state="new"):
        initial = ",".join(f"m{member}={self.url(self.listed, member, 2380)}" for member in members)
        self.processes[host] = spawn(f"m{host}", host, f"""
            --name=m{host} --initial-cluster={initial} --initial-cluster-state={state} {self.flags}
            --listen-client-urls={self.url(self.literal, host)} --advertise-client-urls={self.url(self.advertised, host)}
            --listen-peer-urls={self.url(self.literal, host, 2380)}
            --initial-advertise-peer-urls={self.url(self.advertised, host, 2380)}""")

    def kill(self, *hosts):
        for host in hosts:
            self.processes[host].kill()
            self.processes[host].wait()

    def start_and_write(self, step, *hosts):
        for host in hosts:
            self.start(host)
        for host in hosts:
            self.local_ctl(host, f"put key/{step}/{host} value")

    def form_and_restart(self):
        self.start_and_write("formed", *MEMBERS)
        self.kill(3)
        self.start_and_write("one", 3)
        self.kill(*MEMBERS)
        self.start_and_write("all", *MEMBERS)
        for host in MEMBERS:
            assert len(self.local_ctl(host, "get --prefix key/ --keys-only").split()) == 7

    def check_clients(self, loopback="127.0.0.1"):
        spawn("gateway", CLIENT, f"gateway start --endpoints=m1.test:2379 --listen-addr={loopback}:1001")
        spawn("proxy", CLIENT, f"grpc-proxy start --endpoints=m2.test:2379 --listen-addr={loopback}:1002")
        for endpoints in "m1.test:2379,m2.test:2379,m3.test:2379", f"{loopback}:1001", f"{loopback}:1002":
            assert ctl(endpoints, "get key/one/3 --print-value-only") == "value"


def slow_lookups():
    Network(lookup_time=2)
    cluster = Cluster()
    cluster.form_and_restart()
    cluster.check_clients()
    ctl("unanswered.test:2379,m2.test:2379", "get key")


def slow_lookups_of_certificate_names():
    Network(lookup_time=2)
    Cluster(certificate=[f"DNS:m{host}.test" for host in (*range(10, 20), *MEMBERS)]).start_and_write("formed", *MEMBERS)


def slow_lookups_and_a_wiped_first_member():
    network = Network()
    cluster = Cluster()
    cluster.start(1, members=[1])
    cluster.local_ctl(1, "put key value")
    cluster.local_ctl(1, "member add m2 --peer-urls=http://m2.test:2380")
    network.lookup_time = 2
    cluster.start(2, members=[1, 2], state="existing")
    cluster.local_ctl(2, "put key value")
    assert "became leader" in Path("m1.log").read_text()

    # After a restart, the peer knows no address of the first member.
    cluster.kill(1, 2)
    shutil.rmtree("m1.etcd")
    cluster.start(2)
    cluster.start(1, members=[1])
    assert cluster.processes[1].wait(TIMEOUT) != 0
    log = Path("m1.log").read_text()
    assert "already been bootstrapped" in log and "became leader" not in log


def a_silent_first_address():
    Network(versions=(4, 6), silent_version=6)
    assert socket.getaddrinfo("m1.test", 0)[0][0] == socket.AF_INET6
    cluster = Cluster()
    cluster.form_and_restart()
    cluster.check_clients()


def only_ipv6():
    Network(versions=(6,))
    cluster = Cluster(version=6, advertised="[fd00::{}]", listed="[FD00:0:0:0:0:0:0:000{}]")
    cluster.form_and_restart()
    cluster.check_clients("[::1]")


def long_round_trips_with_tls():
    Network(round_trip=0.3)
    Cluster(certificate=[f"DNS:m{host}.test" for host in MEMBERS]).form_and_restart()


try:
    globals()[sys.argv[1]]()
except Exception:
    subprocess.run("tail -n 12 *.log >&2", shell=True)
    raise
