# Mounts ext4 on a loop device over a FUSE file until the standard input ends. See mod.rs.
# $1 is the directory for the image and the mount point. If $2 is `memory`, the image is on tmpfs.
set -eu
trap '' HUP INT PIPE TERM
directory=$(mktemp -d "$(realpath "$1")/cairn-disk-XXXXXX")
image=$directory/image point=$directory/mount
# The kernel frees the loop device when the file system has no user left.
trap 'set +e; umount --lazy --no-canonicalize "$point" "$image" 2>/dev/null; rm -f "$image"; rmdir "$point"
    umount --lazy "$directory" 2>/dev/null; rmdir "$directory"' EXIT
[ "$2" != memory ] || mount -t tmpfs cairn-bench "$directory"
mkdir "$point"
truncate -s 32G "$image"
# With a journal, a sync that changes metadata would flush the device twice.
mkfs.ext4 -q -O ^has_journal "$image" >&2
echo "$point"
# The benchmark now covers the image with the FUSE file.
read -r _
mount -t ext4 -o loop,noatime,noinit_itable "$image" "$point"
device=$(findmnt --noheadings --output SOURCE "$point")
# Without direct I/O, the device would cache the image and read one block at a time.
losetup --direct-io=on "$device"
echo "/sys/block/${device#/dev/}/stat"
while read -r pid file; do
    # Only clean pages can be evicted.
    sync "$point/$file"
    # Mapped pages, such as etcd's, must be paged out first: process_madvise(pidfd_open(pid), area, 1, MADV_PAGEOUT, 0).
    grep "/$file\$" "/proc/$pid/maps" | perl -ne '
        BEGIN { ($pid, $size) = splice(@ARGV) }
        $area = pack("QQ", hex((split /-/)[0]), $size);
        syscall(440, syscall(434, $pid + 0, 0), $area, 1, 21, 0) > 0 or die "cannot page out the database: $!\n";
    ' "$pid" "$(stat --format=%s "$point/$file")"
    dd if="$point/$file" iflag=nocache count=0 status=none
    echo evicted
done
