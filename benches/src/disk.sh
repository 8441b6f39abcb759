# Mounts a new ext4 file system on a loop device until the standard input ends. See disk.rs.
# $1 is the directory for the mount point, and $2 the directory for the image.
set -eu
trap '' HUP INT PIPE TERM
image=
point=$(mktemp -d "$(realpath "$1")/cairn-disk-XXXXXX")
trap 'rm -f "$image"; rmdir "$point"' EXIT
image=$(mktemp "$2/cairn-image-XXXXXX")
truncate -s 32G "$image"
mkfs.ext4 -q -E lazy_journal_init=1 "$image" >&2
# Without noinit_itable, the kernel would write inode tables during the measurement.
mount -o loop,noinit_itable "$image" "$point"
trap 'cd /; umount --lazy "$point"; rmdir "$point"' EXIT
# The kernel frees the loop device and the image when the file system has no user left.
rm "$image"
# After an unmount by someone else, the path would name the host's file system. The working directory never does.
cd "$point"
echo "$point"
while read -r seconds; do
    fsfreeze --freeze .
    sleep "$seconds" || true
    fsfreeze --unfreeze .
    echo thawed
done
