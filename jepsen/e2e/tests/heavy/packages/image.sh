# A private containerd imports the image. The server then runs in the unpacked image, with the image's settings.
CAIRN_BINARIES=$BIN "$REPOSITORY/server/packaging/build-image" image.tar
mount -t tmpfs none /run
cat >containerd.toml <<END
version = 2
root = "$PWD/containerd"
state = "/run/containerd"
disabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs"]
grpc.address = "/run/private.sock"
END
start containerd containerd --config containerd.toml
private_ctr() { ctr --address /run/private.sock "$@"; }
eventually private_ctr version
private_ctr images import --snapshotter native image.tar

# Kubernetes completes `cairn:VERSION` to this name.
name=docker.io/library/cairn:$("$BIN/cairn" --version | sed -n 's/^Cairn Version: //p')
mkdir root
private_ctr images mount --snapshotter native --rw "$name" root
mkdir root/proc
mount -t proc proc root/proc

# Usage: field EXPRESSION. Evaluates Python on the JSON in the input.
field() { python3 -c "import json, sys; it = json.load(sys.stdin); print($1)"; }
config=$(tar -xOf image.tar ./manifest.json | field 'it[0]["Config"]')
read -ra variables < <(tar -xOf image.tar "./$config" | field '*it["config"]["Env"]')
directory=$(tar -xOf image.tar "./$config" | field 'it["config"]["WorkingDir"]')
in_image=(env -i "${variables[@]}" "$(command -v unshare)" --root=root)

# The server listens only on the second address of its name. The images of 0.2.0 and earlier ran in the root directory.
printf '127.0.0.1 localhost\n127.0.1.1 member\n127.0.1.2 member\n' >root/etc/hosts
flags=(--listen-client-urls=http://127.0.1.2:2379 --advertise-client-urls=http://member:2379)
start earlier "${in_image[@]}" --wd=/ etcd "${flags[@]}"
eventually "${in_image[@]}" etcdctl --endpoints=127.0.1.2:2379 put greeting hello
"${in_image[@]}" etcdctl --endpoints=member:2379 get greeting
stop earlier

start current "${in_image[@]}" --wd="$directory" etcd "${flags[@]}"
eventually "${in_image[@]}" etcdctl --endpoints=member:2379 get greeting --print-value-only
grep -x hello last.out
grep 'using the data directory of an earlier image' current.log
