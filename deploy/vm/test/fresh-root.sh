#!/bin/sh
# Lets cloud-init boot a fresh Debian system from $HOST_FOLDER/user-data, on a host that boot.sh has started:
#
#   fresh-root.sh IMAGE INSTANCE_ID PACKAGES_URL
#
# The directory IMAGE stays unchanged. The host's changes to it are kept for its next boot.
set -eu
# shellcheck disable=SC3013 # dash, bash and BusyBox all have -ef.
[ /etc -ef "${HOST_FOLDER:-}/etc" ] || { echo "this script must run in the mount namespace of a simulated host" >&2; exit 2; }
mkdir -p "$HOST_FOLDER.disk"
cd "$HOST_FOLDER.disk"
mkdir -p upper work root
mount -n -t overlay overlay -o "lowerdir=$1,upperdir=upper,workdir=work" root
cd root
seed=var/lib/cloud/seed/nocloud-net
mkdir -p host $seed
mount -n --bind "$HOST_FOLDER" host
chmod 1777 host
mount -n -t proc -o ro proc proc
mount -n -t tmpfs tmpfs run
cp /usr/local/bin/systemctl /usr/local/bin/journalctl usr/local/bin
cp /etc/hosts /etc/nsswitch.conf etc
echo "deb [trusted=yes] $3 ./" >etc/apt/sources.list
# moto reads a whole object for each range that the AWS CLI requests.
mkdir -p root/.aws
printf '[default]\ns3 =\n  multipart_threshold = 2GB\n' >root/.aws/config

# cloud-init reads only these files, and runs no module that configures disks or the network.
cp host/user-data $seed
echo "instance-id: $2" >$seed/meta-data
rm -f etc/cloud/cloud.cfg.d/[1-9]*
cat >etc/cloud/cloud.cfg <<CONFIG
datasource_list: [NoCloud]
datasource: {NoCloud: {fs_label: null}}
network: {config: disabled}
preserve_hostname: true
cloud_final_modules: [scripts-per-boot, scripts-user]
system_info: {distro: debian}
CONFIG
# On EC2, it reads the user data again on each boot.
rm -f var/lib/cloud/instances/*/obj.pkl
exec env -u TMPDIR HOST_FOLDER=/host chroot . sh -ec 'cloud-init init; systemctl default; cloud-init modules --mode=final'
