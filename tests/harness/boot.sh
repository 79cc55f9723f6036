# Runs as process 1 of new namespaces: mounts a machine's private files from the directory $1, and starts systemd.
# $2 lists the directories that get an overlay, $3 is a program for the PATH, and $4 replaces the system's pgBackRest. The last two may be empty.
set -eu
cd "$1"
mount --make-rprivate /

private() { mkdir -p "disk$1" "$1"; mount --bind "disk$1" "$1"; }

for directory in $2; do
  mkdir -p "upper$directory" "work$directory"
  mount -t overlay overlay -o "lowerdir=$directory,upperdir=upper$directory,workdir=work$directory" "$directory"
done
[ "${4:-/usr/bin/pgbackrest}" = /usr/bin/pgbackrest ] || mount --bind "$4" /usr/bin/pgbackrest
cp --remove-destination hosts /etc/hosts
# The only units are PostgreSQL's and empty targets, so the boot does nothing else.
units=/lib/systemd/system
mkdir -p "disk$units" "disk$units-generators" disk/etc/systemd/system/service.d
cp $units/postgresql*.service "disk$units"
cp $units-generators/postgresql-generator "disk$units-generators"
for target in sysinit basic; do echo '[Unit]' > "disk$units/$target.target"; done
printf '[Unit]\nWants=postgresql.service\n' > "disk$units/multi-user.target"
printf '[Service]\nStandardOutput=append:/var/log/%%N.log\n' > disk/etc/systemd/system/service.d/log.conf
for directory in $units $units-generators /etc/systemd /etc/orochi /etc/postgresql /var/lib/postgresql /var/log /srv; do private "$directory"; done
chown postgres: /etc/postgresql /var/lib/postgresql

mount -t tmpfs -o mode=755 tmpfs /run
install -d -m 2775 -o postgres -g postgres /run/postgresql
mkdir /run/bin /run/dev
[ -z "$3" ] || ln -s "$3" /run/bin
mount -t tmpfs -o mode=755 tmpfs /run/dev
cp -a /dev/null /dev/zero /dev/random /dev/urandom /dev/tty /run/dev
mount --move /run/dev /dev

# systemd must not change the host's kernel settings, or see its cgroups.
mount --bind -o ro /proc/sys /proc/sys
mount -t sysfs -o ro sysfs /sys
mount -t cgroup2 cgroup2 /sys/fs/cgroup
exec env -i container=other setpriv --bounding-set -sys_module,-sys_time,-sys_boot /lib/systemd/systemd --unit=multi-user.target --log-target=null
