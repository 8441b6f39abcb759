# dpkg runs the package's scripts in an overlay of this system. The file /running stands for the service's state.
mkdir overlay
mount -t tmpfs none overlay
cd overlay
mkdir upper work root
mount -t overlay -o lowerdir=/,upperdir=upper,workdir=work none root
touch root/dev/null
mount --bind /dev/null root/dev/null
mkdir -p root/run/systemd/system root/database
rm -f root/usr/sbin/policy-rc.d
install /dev/stdin root/usr/bin/systemctl <<'END'
#!/bin/sh
case " $* " in
*" is-enabled "*) if [ -e /disabled ]; then echo disabled; else echo enabled; fi ;;
*" is-active "*) [ -e /running ] && echo active ;;
*" start "* | *" restart "*) touch /running ;;
*" stop "*) rm -f /running ;;
esac
END

packaging=$REPOSITORY/server/packaging
install -D -t tree/DEBIAN "$packaging"/debian/{postinst,prerm,postrm}
install -D -m 0644 -t tree/usr/lib/systemd/system "$packaging/cairn.service"
printf '%s\n' 'Package: cairn' 'Version: 1' 'Architecture: all' 'Maintainer: none' 'Description: scripts' >tree/DEBIAN/control
dpkg-deb --build tree root/cairn.deb

private_dpkg() { chroot root dpkg --admindir=/database "$@"; }
install_package() { private_dpkg --install /cairn.deb; }
# Usage: expect running|stopped STEP
expect() {
    local state=stopped
    [ ! -e root/running ] || state=running
    [ $state = "$1" ] || { echo "the service is $state after $2" >&2; exit 1; }
}

install_package
expect running "the installation"
private_dpkg --remove cairn
expect stopped "the removal"
install_package
expect running "the second installation"

rm root/running
install_package
expect stopped "the upgrade of a stopped member"

private_dpkg --remove cairn
rm root/var/lib/misc/cairn.removed
install_package
expect running "a removal by an earlier release"

# postrm cannot mask the administrator's own unit.
cp "$packaging/cairn.service" root/etc/systemd/system
private_dpkg --remove cairn
install_package
expect running "an installation beside another unit"

echo 'exit 1' >>root/database/info/cairn.prerm
if private_dpkg --remove cairn; then exit 1; fi
expect running "a failed removal"
sed -i '$d' root/database/info/cairn.prerm

private_dpkg --remove cairn
touch root/disabled
install_package
expect stopped "the installation of a disabled service"
