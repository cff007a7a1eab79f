# What runs inside the kernel of second_kernel.py. Scripts call the functions above `boot`.

export DISK=/run/disk NFS=/run/nfs
export EXPORTED=$DISK/exported
ACCOUNT=1500

# Stop the kernel at once. What it has not written to the disk is lost.
cut_power() { stop 0; }

# Put the home and the temporary files on the disk, and write nothing back unless a program asks for it.
use_disk() {
    mount -o remount,commit=3000 $DISK
    echo 0 >/proc/sys/vm/dirty_writeback_centisecs
    echo 90 >/proc/sys/vm/dirty_ratio
    echo 80 >/proc/sys/vm/dirty_background_ratio
    mkdir -p $DISK/home
    keep_temporary_files_in $DISK
    sync -f $DISK
    export HOME=$DISK/home
    cd
}

# serve_nfs MACHINE...: export $EXPORTED, and mount it at $NFS on each machine, with $NFS_OPTIONS.
# A machine has its own NFS client, address, host name, boot id and temporary files. The server is 10.9.0.1.
serve_nfs() {
    modprobe -d /run -a veth bridge nfsd nfsv3 nfsv4
    install -d -o $ACCOUNT -g $ACCOUNT $EXPORTED/me
    ip link add lan type bridge
    ip address add 10.9.0.1/24 dev lan
    ip link set lan up
    mount -t nfsd none /proc/fs/nfsd
    mount -t tmpfs none /var/lib/nfs
    mkdir -p $NFS /run/{rpcbind,machines} /var/lib/nfs/v4recovery
    touch /var/lib/nfs/{etab,rmtab}
    rpcbind
    exportfs -o rw,no_subtree_check,fsid=0 10.9.0.0/24:$EXPORTED
    rpc.mountd
    echo 10 >/proc/sys/fs/nfs/nlm_grace_period
    rpc.nfsd --grace-time 10 4
    local name number=2
    for name; do add_machine "$name" 10.9.0.$((number++)); done
}

# root_on MACHINE LINE
root_on() { nsenter -t "$(</run/machines/$1)" -n -u -m bash -ec "$2"; }

# on MACHINE LINE: run it as the account `me`, in its home on NFS.
on() { HOME=$NFS/me USER=me nsenter -t "$(</run/machines/$1)" -n -u -m -S $ACCOUNT -G $ACCOUNT bash -ec "cd; $2"; }

boot() {
    set -e
    date -s "@$1"
    mount -t proc none /proc
    mount -t sysfs none /sys
    mkdir -p /dev/{shm,pts,host}
    ln -s /proc/self/fd /dev/fd
    ln -s fd/0 /dev/stdin
    ln -s fd/1 /dev/stdout
    ln -s fd/2 /dev/stderr
    mount -t devpts none /dev/pts
    mount -t hostfs none /dev/host
    mount -o remount,bind,ro /dev/host
    for place in /run /dev/shm /tmp /var/tmp; do mount -t tmpfs none $place; done
    show_host_folders
    mkdir -p $DISK /run/{lib,root}
    mount /dev/ubda $DISK
    ln -s /usr/lib/uml/modules /run/lib/modules
    modprobe -d /run -a ipv6 overlay loop fuse
    ip link set lo up
    hostname server
    echo 127.0.0.1 localhost server >/run/hosts
    { cat /etc/passwd; echo me:x:$ACCOUNT:$ACCOUNT::$NFS/me:/bin/bash; } >/run/passwd
    for file in hosts passwd; do mount --bind /run/$file /etc/$file; done
    export HOME=/run/root
    cd "$SHARED"
    set +e
    (set -e; . second-kernel/script) </dev/null >>second-kernel/stdout 2>>second-kernel/stderr
    local status=$?
    sync
    stop $status
}

stop() {
    echo "$1" >"$SHARED/second-kernel/status"
    sleep infinity
}

# Make the checkout, Python and the test's folder reachable for every account, whatever is mounted above them.
show_host_folders() {
    local folder
    for folder in "${CLOSED[@]}"; do
        if [[ -d $folder ]]; then mount -t tmpfs -o mode=755 none "$folder"; fi
    done
    for folder in "${VISIBLE[@]}" "$SHARED"; do
        mkdir -p "$folder"
        mount --bind "/dev/host$folder" "$folder"
    done
    mount -o remount,bind,rw "$SHARED"
}

keep_temporary_files_in() {
    install -d -m 1777 "$1"/{tmp,var-tmp}
    mount --bind "$1/tmp" /tmp
    mount --bind "$1/var-tmp" /var/tmp
    show_host_folders
}

add_machine() {
    local name=$1 address=$2
    echo "$address $name" >>/run/hosts
    cat /proc/sys/kernel/random/uuid >"/run/machines/$name.boot"
    mkfifo "/run/machines/$name.ready"
    unshare -n -u -m sh -c 'echo $$; exec sleep infinity >&-' >"/run/machines/$name.ready" &
    cat "/run/machines/$name.ready" >"/run/machines/$name"
    ip link add "to-$name" type veth peer eth0 netns "$(</run/machines/$name)"
    ip link set "to-$name" master lan up
    # This kernel is slow, so attributes are cached for much longer than the usual minute.
    root_on "$name" "
        $(declare -p VISIBLE CLOSED; declare -f show_host_folders keep_temporary_files_in)
        hostname $name
        ip link set lo up
        ip address add $address/24 brd + dev eth0
        ip link set eth0 up
        ip route add default via 10.9.0.1
        mount --bind /run/machines/$name.boot /proc/sys/kernel/random/boot_id
        mount -t tmpfs none /dev/shm
        keep_temporary_files_in $DISK/machines/$name
        mount -t nfs4 -o ${NFS_OPTIONS:-actimeo=3000} 10.9.0.1:/ $NFS"
}
