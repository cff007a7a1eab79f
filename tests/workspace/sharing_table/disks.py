"""Real disks for the table of sharing, and the ways in which a submitter and a peer mount them. They need root."""

import os
import subprocess
from pathlib import Path
from typing import NamedTuple

USER = 65534
# With one block group, ext4 numbers the directories of two disks alike, as the others do anyway.
FORMATS = {
    "ext4": ("100M", "mkfs.ext4 -q -b 4096", "loop"),
    "xfs": ("300M", "mkfs.xfs -q", "loop,nouuid"),
    "btrfs": ("200M", "mkfs.btrfs -q", "loop"),
}


class Setup(NamedTuple):
    """A file system, and how each side reaches it."""

    file_system: str
    submitter: str = "local"
    peer: str = "local"


SETUPS = {
    "ext4": Setup("ext4"),
    "xfs": Setup("xfs"),
    "btrfs": Setup("btrfs"),
    "tmpfs": Setup("tmpfs"),
    "overlay": Setup("ext4", peer="overlay"),
    "bind": Setup("ext4", peer="bind"),
    "sshfs": Setup("ext4", peer="sshfs"),
    "sshfs-server": Setup("ext4", submitter="sshfs"),
    "nfs-clients": Setup("ext4", submitter="nfs", peer="nfs"),
    "nfs-from-server": Setup("ext4", peer="nfs"),
    "nfs-to-server": Setup("ext4", submitter="nfs"),
}


def shell(script):
    subprocess.run(["sh", "-ec", script], check=True, stdout=subprocess.DEVNULL)


def make_disk(file_system, path):
    path.mkdir()
    if file_system == "tmpfs":
        shell(f"mount -t tmpfs none {path}")
        return
    size, make, options = FORMATS[file_system]
    shell(f"truncate -s {size} {path}.img; {make} {path}.img; mount -o {options} {path}.img {path}")


def clone_disk(file_system, source, path):
    shell(f"fsfreeze -f {source}; cp {source}.img {path}.img; fsfreeze -u {source}")
    if file_system == "btrfs":  # older kernels mount each UUID only once
        shell(f"btrfstune -m {path}.img")
    shell(f"mkdir {path}; mount -o {FORMATS[file_system][2]} {path}.img {path}")


def mount(way, disk, directories):
    """Return a new view of the disk's folder `files`, with caches of its own. `bind` shows only the `directories`."""
    files = disk / "files"
    if way == "local":
        return files
    view = Path(f"{disk}-{os.urandom(4).hex()}")
    view.mkdir()
    if way == "bind":
        shell("\n".join(f"mount --mkdir --bind {files / name} {view / name}" for name in directories))
    elif way == "overlay":  # it passes writes on, and has inode numbers of its own
        work = disk / view.name
        layers = f"lowerdir={view},upperdir={files},workdir={work},xino=off,index=off"
        shell(f"mkdir {work}; mount -t tmpfs none {view}; mount -t overlay -o {layers} none {view}")
    elif way == "sshfs":
        ssh = Path(f"{view}.ssh")
        account = f"setpriv --reuid {USER} --regid {USER} --clear-groups"
        ssh.write_text(f"#!/bin/sh\nexec {account} /usr/lib/openssh/sftp-server\n")
        ssh.chmod(0o755)
        shell(f"sshfs -o ssh_command={ssh},allow_other,default_permissions localhost:{files} {view}")
    else:
        shell(f"exportfs -o rw,no_subtree_check,fsid={files.stat().st_dev} 127.0.0.1:{disk}")
        shell(f"mount -t nfs4 -o nosharecache 127.0.0.1:/{files.relative_to(disk.parents[1])} {view}")
    return view


def start_nfs_server(folder):
    """This changes the whole kernel, so it is only for a second one."""
    shell(
        """modprobe -d /run -a nfsd nfsv4; mount -t nfsd none /proc/fs/nfsd; mount -t tmpfs none /var/lib/nfs
        mkdir -p /run/rpcbind /var/lib/nfs/v4recovery; touch /var/lib/nfs/etab /var/lib/nfs/rmtab
        echo 10 > /proc/sys/fs/nfs/nlm_grace_period; rpcbind; rpc.mountd; rpc.nfsd --grace-time 10 2"""
    )
    shell(f"exportfs -o ro,no_subtree_check,fsid=0 127.0.0.1:{folder}")
