"""The store, mounted by a real Linux kernel. All tests share one guest, since it boots slowly."""

from __future__ import annotations

import os
import re
import shlex
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

import kvstore
from kvstore._generated.nfs3 import NFS_V3
from tests.docs.pages import blocks, command_outputs, page, section
from tests.faults.network import thread_on
from tests.kvstore.api.nfs.interrupting_relay import InterruptingRelay
from tests.kvstore.api.nfs.virtual_machine import HOST, Guest, Shell, mount
from tests.kvstore.cluster import Cluster, Kvd
from tests.network_namespaces import PrivateHost

pytestmark = pytest.mark.slow

MOUNT = "/usr/bin/mount"
"""The standard `mount`. Without the full path, the guest's shell would run its built-in one."""

SMALL_WRITES = "wsize=16384"
"""A mount option that sends a file over 16 KiB as several WRITEs followed by a COMMIT."""


@pytest.fixture(scope="module", autouse=True)
def private_network(linux_client: Path) -> Iterator[PrivateHost]:
    """Put all nodes and the guest into a private network that has its own rpcbind."""
    # The first run installs the kernel, which needs the real network. Stop the guest after 0.1 s.
    subprocess.run([linux_client / "run", os.devnull, "0.1"], check=False)
    with PrivateHost(rpcbind=True) as private_host, thread_on(private_host):
        yield private_host


@pytest.fixture(scope="module")
def guest(linux_client: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Guest]:
    with Guest(linux_client, tmp_path_factory.mktemp("guest")) as guest:
        guest.install("git", "vim", "flock", "setpriv", "mount", "mount.nfs")
        guest.install("make", "rsync", "cp", "touch")
        with guest.shell() as shell:
            shell.run("mkdir -p /usr/share/git-core/templates; touch /.vimrc")
            shell.run("mkdir -p /sbin; ln -s /usr/sbin/mount.nfs /sbin/")
            shell.run("for it in upload receive; do ln -s git /usr/bin/git-$it-pack; done")
            shell.run("""printf '#!/bin/sh\\nexec "$@"\\n' > /bin/sudo; chmod +x /bin/sudo""")
        yield guest


@pytest.fixture
def shell(guest: Guest) -> Iterator[Shell]:
    with guest.shell() as shell:
        shell.run("export HOME=/ PATH=/usr/bin:/bin:/sbin:/usr/sbin")
        yield shell


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("cluster"), "--nfs") as cluster:
        yield cluster


@pytest.fixture
def port(cluster: Cluster) -> int:
    """Return the port of a node."""
    return cluster.nodes[1].port


def run_transcript(shell: Shell, transcript: str) -> None:
    """Run the commands of a transcript, and check that each prints the output shown."""
    for command, output in command_outputs(transcript):
        _, actual_output = shell.run_with_status(command)
        assert actual_output == output, command


TOOL_COMMANDS = """\
$ mkdir tools; cd tools; ls -A
$ echo one > new; cat new
one
$ echo two > new; cat new
two
$ echo three >> new; cat new
two
three
$ cp new copy; cmp new copy; mv copy other; ls
new
other
$ mkdir -p a/b; echo x > a/b/x; cp -a a c; mv a d; find . | sort
.
./c
./c/b
./c/b/x
./d
./d/b
./d/b/x
./new
./other
$ rmdir c
rmdir: 'c': Directory not empty
$ tar cf d.tar d; rm -r c d; tar xf d.tar; cat d/b/x; rm -r d d.tar; ls
x
new
other
$ printf 'a=1\\nb=2\\n' > conf; sed -i s/a=1/a=9/ conf; cat conf
a=9
b=2
$ touch conf new2; chmod 600 conf; chown 5 conf; touch -d 2001-01-01 conf; stat -c %s new2 conf
0
8
$ truncate -s 3 conf; cat conf; echo; : > conf; stat -c %s conf
a=9
0
$ printf 0123456789 > d; printf AB | dd of=d bs=1 seek=3 conv=notrunc 2>/dev/null; cat d; echo; rm d
012AB56789
$ (set -C; echo mine > lock); (set -C; echo other > lock); cat lock
sh: can't create lock: File exists
mine
$ ln lock link
ln: link: Operation not permitted
$ ln -s lock link
ln: link: Operation not permitted
$ echo 1 > "sp ace é"; cat "sp ace é"; rm sp*
1
$ n=$(printf 'n%.0s' $(seq 255)); echo 1 > $n; cat $n; rm $n; (echo 1 > n$n) 2>&1 | tail -c 19
1
File name too long
$ head -c 1572864 /dev/urandom > /big; cp /big big; cmp /big big; cat /big /big > huge; rm huge big
cat: write error: File too large
$ flock lock echo locked; sync; df . | tail -n 1 | wc -w
locked
6
$ rm -r *; ls -A; cd ..; rmdir tools
"""


def test_ordinary_tools(cluster: Cluster, port: int, shell: Shell) -> None:
    with mount(shell, port):
        run_transcript(shell, TOOL_COMMANDS)
    assert cluster.nodes[1].ctl("get", "--prefix", "tools") == b""


OPEN_FILE_COMMANDS = """\
$ mkdir open; cd open; echo old > d; exec 3<d; rm d; ls -A; cat <&3; exec 3<&-; ls -A
old
$ echo old > d; exec 3<d; rm d; echo new > d; cat <&3; exec 3<&-; cat d; rm d; ls -A
old
new
$ echo old > d; exec 3<d 4>>d; mv d e; cat <&3; echo more >&4; exec 3<&- 4>&-; cat e; rm e
old
old
more
$ mkdir p; cd p; mv ../p ../q; mkdir inner; echo x > f; ls ..; ls; cd ..; rm -r q; ls -A
q
f
inner
$ cd ..; rmdir open
"""


def test_open_files_and_directories_are_moved(cluster: Cluster, port: int, shell: Shell) -> None:
    with mount(shell, port):
        run_transcript(shell, OPEN_FILE_COMMANDS)
    assert cluster.nodes[1].ctl("get", "--prefix", "open") == b""


REPLACEMENTS = {
    "made again": "rm -r site; mkdir site",
    "moved there": "mkdir new; rm -r site; mv new site",
    "moved away": "mv site old; mkdir site",
    "put": "rm -r site",
}


@pytest.mark.parametrize("uses_mkdir", [True, False], ids=["mkdir", "kvctl put"])
@pytest.mark.parametrize("replacement", REPLACEMENTS)
def test_current_directory_is_replaced(
    cluster: Cluster, guest: Guest, port: int, shell: Shell, replacement: str, uses_mkdir: bool
) -> None:
    ctl = cluster.nodes[2].ctl
    with mount(shell, port, "/mnt", "actimeo=1"), guest.shell() as service:
        shell.run("mkdir site") if uses_mkdir else ctl("put", "site/page", "old")
        service.run("cd /mnt/site")
        shell.run(REPLACEMENTS[replacement])
        if replacement == "put":
            ctl("put", "site/first", "")
            time.sleep(1.1)  # longer than `actimeo`
        shell.run("mkdir site/below; echo new > site/page")
        assert shell.run("cat site/page; ls -d site/below") == "new\nsite/below\n"
        if replacement == "moved away":
            service.run("echo late > page")
            assert shell.run("cat old/page; rm -r old") == "late\n"
        else:
            code, _ = service.run_with_status("echo late > page")
            assert code != 0
        service.run("cd /")
        shell.run("rm -r site")


def test_log_is_renamed_before_node_dies(cluster: Cluster, shell: Shell) -> None:
    first_node, second_node, _ = cluster.nodes.values()
    with InterruptingRelay(first_node.port) as relay, mount(shell, relay.port):

        def fail() -> None:
            first_node.kill()
            relay.target = second_node.port

        shell.run("mkdir logs; cd logs; echo old > log; exec 3>>log; mv log log.1; echo new > log")
        interrupted = relay.interrupt_call(NFS_V3.NFSPROC3_WRITE.number, fail)
        shell.run("echo late >&3; exec 3>&-")
        assert interrupted.is_set()
        assert shell.run("cat log log.1; cd ..; rm -r logs") == "new\nold\nlate\n"
    first_node.start()


INODE_COMMANDS = """\
$ mkdir -p ino/dir; cd ino; echo 1 > a; echo 2 > b; n=$(stat -c %i a); d=$(stat -c %i dir); exec 3<b
$ mv a dir/a; [ $(stat -c %i dir/a) = $n ]; echo $?; mv dir/a b; [ $(stat -c %i b) = $n ]; echo $?
0
0
$ mv b dir; mv dir new; [ $(stat -c %i new) = $d ]; echo $?; [ $(stat -c %i new/b) = $n ]; echo $?
0
0
$ echo 3 > /mnt/ino/a; [ $(stat -c %i a) = $n ]; echo $?; cat <&3; exec 3<&-; cd ..; rm -r ino
1
2
"""


def test_inode_numbers_follow_renamed_files(port: int, shell: Shell) -> None:
    with mount(shell, port):
        run_transcript(shell, INODE_COMMANDS)


def test_vim_saves_file_with_one_put(cluster: Cluster, port: int, shell: Shell) -> None:
    cluster.nodes[1].ctl("put", "vim/host", "db1\n")
    values = []
    with kvstore.connect(cluster.servers) as store, mount(shell, port):
        with store.watch("vim/host") as watch:
            shell.run("cd vim && vim --not-a-term -T dumb -c s/1/2/ -c wq host >/dev/null")
            store.put("vim/host", "end")
            for event in watch:
                values.append(event.item.value)
                if event.item.value == b"end":
                    break
        assert shell.run("ls -A") == "host\n"
    assert values == [b"db2\n", b"end"]


GIT_COMMANDS = """\
$ git config --global user.email a@b; git config --global user.name A; git init -q repo && cd repo
$ seq 1000 > numbers; git add numbers; git commit -qm First; git log --format=%s
First
$ echo more >> numbers; git commit -qam Second; git fsck; git status --short
$ git clone -q . ../clone; cd ../clone; git log --format=%s; cmp numbers ../repo/numbers
Second
First
$ git fsck; cd ..; rm -rf repo clone
"""


def test_git(port: int, shell: Shell) -> None:
    with mount(shell, port):
        run_transcript(shell, GIT_COMMANDS)


TIME_COMMANDS = """\
$ mkdir times; cd times; printf 'out: in\\n\\tcp in out\\n' > Makefile; echo 1 > in
$ make 2>/dev/null  # it may warn that the clocks of the hosts differ
cp in out
$ make 2>/dev/null
make: 'out' is up to date.
$ touch in; make 2>/dev/null; make 2>/dev/null
cp in out
make: 'out' is up to date.
$ mkdir /src; echo 1 >/src/a; echo 2 >/src/b; /usr/bin/touch -d '2001-02-03 04:05:06.7' /src /src/a
$ mkdir copy; rsync -a --out-format=%n /src/ copy; rsync -a --out-format=%n /src/ copy
./
a
b
$ /usr/bin/cp -puv /src/* .; /usr/bin/cp -puv /src/* .; mv a c; stat -c %y c
'/src/a' -> './a'
'/src/b' -> './b'
2001-02-03 04:05:06.700000000 +0000
$ tar cf /c.tar c; rm c; tar xf /c.tar; stat -c %Y c; touch -r c b; stat -c %Y b
981173106
981173106
$ echo 3 > c; [ c -nt b ] && echo new; cd ..; rm -r times
new
"""


def test_times_of_files(port: int, shell: Shell) -> None:
    with mount(shell, port):
        run_transcript(shell, TIME_COMMANDS)


WRONG_CLOCK = """\
import sys, time
from pathlib import Path
from kvstore.entry_points import kvd
ahead, correct_time_ns = Path(sys.argv.pop(1)), time.time_ns
time.time_ns = lambda: correct_time_ns() + int(ahead.read_text()) * 10**9
sys.exit(kvd())
"""
"""A node whose clock is ahead by the number of seconds read from a file."""


def test_times_after_clock_correction(shell: Shell, tmp_path: Path) -> None:
    ahead, node = tmp_path / "ahead", Kvd(tmp_path / "node", "--nfs")
    node.program = [sys.executable, "-c", WRONG_CLOCK, str(ahead)]
    ahead.write_text("86400")
    with node, mount(shell, node.port):
        shell.run("echo 1 > old; cat old")
        ahead.write_text("0")
        time.sleep(1)  # the node reads its clock once a second
        start_time = int(time.time())
        node.ctl("put", "old", "2")
        shell.run("echo 3 > new")
        assert shell.run("cat old new") == "23\n"
        for changed in shell.run("stat -c %Y old new").split():
            assert start_time <= int(changed) <= time.time()


SCRIPT_COMMANDS = """\
$ mkdir scripts; cd scripts; printf '#!/bin/sh\\necho ran\\n' > script; ./script
sh: ./script: Permission denied
$ chmod +x script; ./script; /usr/bin/cp -p script copy; ./copy; mv copy moved; ./moved
ran
ran
ran
$ rsync -a script synced; ./synced; sed -i s/ran/on/ synced; ./synced
ran
on
$ git config --global user.email a@b; git config --global user.name A; git init -q repo; cd repo
$ cp ../script .; git add script; git commit -qm Script; rm script; git checkout -q script; ./script
ran
$ git status --short; git ls-files -s | cut -c -6; chmod -x script; git status --short; ./script
100755
 M script
sh: ./script: Permission denied
$ cd ../..; rm -r scripts
"""


def test_scripts_can_be_run(port: int, shell: Shell) -> None:
    with mount(shell, port):
        run_transcript(shell, SCRIPT_COMMANDS)


def test_nodes_show_the_same_files(cluster: Cluster, shell: Shell) -> None:
    first_port, second_port, _ = (node.port for node in cluster.nodes.values())
    with (
        mount(shell, first_port, "/one"),
        mount(shell, second_port, "/other", "lookupcache=positive"),
    ):
        shell.run("mkdir /one/both")
        for number in range(2):  # each move to the other node takes 5 seconds
            writer_directory, reader_directory = (
                ("/other", "/one") if number % 2 else ("/one", "/other")
            )
            shell.run(f"echo {number} > {writer_directory}/both/file")
            assert shell.run(f"cat {reader_directory}/both/file") == f"{number}\n"
        shell.run("seq 3 > /one/both/new")
        assert shell.run("cat /other/both/new") == "1\n2\n3\n"
        numbers = (
            shell.run(f"cd {directory}/both; stat -c '%i %s %Y' * .")
            for directory in ("/one", "/other")
        )
        assert len(set(numbers)) == 1
        shell.run("cd /; rm -r /other/both")
        code, _ = shell.run_with_status("ls /one/both")
        assert code != 0


def test_changes_at_other_node_become_visible(cluster: Cluster, port: int, shell: Shell) -> None:
    ctl = cluster.nodes[2].ctl
    ctl("put", "seen/old", "1")
    with mount(shell, port, "/mnt", "lookupcache=positive,actimeo=1"):
        assert shell.run_with_status("cat seen/old seen/new") == (
            1,
            "1cat: can't open 'seen/new': No such file or directory\n",
        )
        ctl("put", "seen/old", "22")
        ctl("put", "seen/new", "3")
        assert shell.run("cat seen/old seen/new") == "223"
        time.sleep(1.1)  # longer than `actimeo`
        assert shell.run("ls seen; stat -c %s seen/old") == "new\nold\n2\n"
        ctl("del", "--prefix", "seen/")
        time.sleep(1.1)  # longer than `actimeo`
        code, _ = shell.run_with_status("ls seen")
        assert code != 0


def restart(node: Kvd) -> None:
    node.kill()
    node.start()


def test_long_listing_of_large_directory(cluster: Cluster, port: int, shell: Shell) -> None:
    """Linux refreshes attributes one by one, until it notices that a program needs all of them."""
    with kvstore.connect(cluster.nodes[1].server, timeout=60.0) as store:
        for start in range(0, 3000, 100):
            txn = store.txn()
            for number in range(start, start + 100):
                txn.then.put(f"large/file-{number:04}", "")
            txn.commit()
    with mount(shell, port):
        shell.run("ls large; sleep 4")  # Linux trusts new attributes for 3 s
        assert shell.run("ls -l large | wc -l") == "3001\n"
        (calls,) = re.findall(r"GETATTR: (\d+)", shell.run("cat /proc/self/mountstats"))
    assert int(calls) < 1500  # for 3,000 files


@pytest.mark.parametrize("is_executed", [False, True], ids=["before", "after"])
@pytest.mark.parametrize("procedure", ["WRITE", "COMMIT"])
@pytest.mark.never_retried
def test_node_is_killed_during_save(
    cluster: Cluster, shell: Shell, procedure: str, is_executed: bool
) -> None:
    node = cluster.nodes[1]
    node.ctl("put", "killed/file", "an old value")
    with InterruptingRelay(node.port) as relay, mount(shell, relay.port, "/mnt", SMALL_WRITES):
        number = getattr(NFS_V3, f"NFSPROC3_{procedure}").number
        interrupted = relay.interrupt_call(number, lambda: restart(node), is_executed=is_executed)
        shell.run("seq 10000 | dd of=killed/file bs=64k conv=fsync 2>/dev/null")
        assert interrupted.is_set()
        assert shell.run("seq 10000 | cmp - killed/file; rm -r killed") == ""


COMMANDS_WITHOUT_REPLY = [
    ("CREATE", "(set -C; echo mine > lock); cat lock", "mine\n"),
    ("MKDIR", "mkdir directory; ls", "directory\nlock\n"),
    ("RENAME", "mv lock directory/moved; ls", "directory\n"),
    ("CREATE", "git add directory; git status --short", "A  directory/moved\n"),
    ("REMOVE", "rm directory/moved; ls directory", ""),
    ("RMDIR", "rmdir directory; ls", ""),
]


@pytest.mark.never_retried
def test_node_is_killed_before_reply(cluster: Cluster, shell: Shell) -> None:
    node = cluster.nodes[1]
    with InterruptingRelay(node.port) as relay, mount(shell, relay.port):
        shell.run("git init -q reply; cd reply")
        for procedure, command, output in COMMANDS_WITHOUT_REPLY:
            number = getattr(NFS_V3, f"NFSPROC3_{procedure}").number
            interrupted = relay.interrupt_call(number, lambda: restart(node), is_executed=True)
            _, actual_output = shell.run_with_status(command)
            assert actual_output == output
            assert interrupted.is_set()
        shell.run("cd ..; rm -r reply")


@pytest.mark.never_retried
def test_node_is_killed_during_concurrent_saves(cluster: Cluster, shell: Shell) -> None:
    first_node, second_node, _ = cluster.nodes.values()
    with InterruptingRelay(first_node.port) as relay, mount(shell, relay.port):

        def replace() -> None:
            first_node.kill()
            second_node.ctl("put", "both", "text of the other host")
            time.sleep(4)
            relay.target = second_node.port

        shell.run("echo old > both")
        interrupted = relay.interrupt_call(NFS_V3.NFSPROC3_WRITE.number, replace)
        shell.run("echo new > both")
        assert interrupted.wait(10)
    assert second_node.ctl("get", "both") == b"new\n\n"
    first_node.start()


def test_client_continues_at_another_node(cluster: Cluster, shell: Shell) -> None:
    first_node, second_node, _ = cluster.nodes.values()
    with InterruptingRelay(first_node.port) as relay, mount(shell, relay.port):
        shell.run("mkdir -p moves/on; cd moves/on; echo 1 > file; exec 3<file 4>>file")

        def move() -> None:
            relay.target = second_node.port

        interrupted = relay.interrupt_call(NFS_V3.NFSPROC3_GETATTR.number, move)
        output = shell.run("sleep 4 && echo 2 >&4 && exec 4>&- && cat <&3 && ls && cat file")
        shell.run("exec 3<&-")
        assert output == "1\n2\nfile\n1\n2\n"
        assert interrupted.is_set()


POLICY = """\
[[allow]]
users = [0]
claims = true
operations = ["read", "write"]

[[allow]]
users = [1000]
claims = true
operations = ["read"]
prefixes = ["public/"]
"""

USER_COMMANDS = """\
$ cd /mnt; cat public/file; ls
1
public
$ cat secret
cat: can't open 'secret': Permission denied
$ (echo 3 > public/file); (echo 3 > public/new); rm -f public/file; mkdir public/directory
sh: can't create public/file: Permission denied
sh: can't create public/new: Permission denied
rm: can't remove 'public/file': Permission denied
mkdir: can't create directory 'public/directory': Permission denied
"""


LOCK_SERVICES = """\
echo 'root:x:0:0::/:/bin/sh' > /etc/passwd; echo '_rpc:x:1:1::/:/bin/sh' >> /etc/passwd
mkdir -p /run/rpcbind /var/lib/nfs/sm /var/lib/nfs/sm.bak; ln -s /run /var/run
rpcbind && rpc.statd --no-notify
"""
"""A script that starts the services that a client needs for server-side locking."""


def test_only_local_locks_are_granted(
    private_network: PrivateHost, guest: Guest, shell: Shell, tmp_path: Path
) -> None:
    guest.install("rpcbind", "rpc.statd")
    shell.run(LOCK_SERVICES)
    node = Kvd(tmp_path / "node", "--nfs")
    # Drop the default --no-rpcbind, so that the node registers with the private rpcbind.
    node.program, node.own_options = private_network.inside(*node.program), ()
    with node:
        for option, expected in (
            ("lock", (os.EX_OSERR, "flock: file: No locks available\n")),
            ("nolock", (0, "locked\n")),
        ):
            shell.run(f"{MOUNT} -t nfs -o vers=3,tcp,{option} {HOST}:/ /mnt; cd /mnt; touch file")
            start_time = time.monotonic()
            assert shell.run_with_status("flock file echo locked") == expected
            assert time.monotonic() - start_time < 10
            shell.run("cd /; umount /mnt")


def test_policy_applies_to_each_user(guest: Guest, shell: Shell, tmp_path: Path) -> None:
    policy = tmp_path / "policy.toml"
    policy.write_text(POLICY)
    with (
        Kvd(tmp_path / "node", "--nfs", f"--initial-policy={policy}") as node,
        mount(shell, node.port),
    ):
        shell.run("mkdir public; echo 1 > public/file; echo 2 > secret")
        with guest.shell(user=1000) as user:
            run_transcript(user, USER_COMMANDS)
            user.run("cd /")  # the shell may not have ended yet when the files are unmounted


def test_files_page_examples(shell: Shell, tmp_path: Path) -> None:
    text = section(page("files"), "## Mount the store")
    start_commands, example_commands, move_commands, docker_commands = (
        command_outputs(block.replace("\\\n", "")) for block in blocks(text)
    )
    assert start_commands[0][0] == "kvd --nfs &"
    with Kvd(tmp_path, "--nfs") as node:

        def adapt(command: str) -> str:
            command = command.replace("9001", str(node.port)).replace(" mount ", f" {MOUNT} ")
            return re.sub("localhost|host2", HOST, command)

        mount_command, _ = start_commands[1]
        shell.run(adapt(mount_command))
        for command, expected in example_commands:
            tool, *words = shlex.split(command)
            output = node.ctl(*words).decode() if tool == "kvctl" else shell.run(command)
            assert output == expected, command
        for command, _ in move_commands:
            shell.run(adapt(command))
        default_options = re.findall("-o (\\S+)", adapt(mount_command))[0]
        for option in "lookupcache=positive,actimeo=1", "ro", "soft,timeo=20,retrans=1":
            assert f"| `{option}` |" in text
            shell.run(
                f"umount /mnt; {MOUNT} -t nfs -o {default_options},{option} {HOST}:/config/db /mnt"
            )
        options = dict(re.findall(r"--opt (\w+)=(\S+)", adapt(docker_commands[0][0])))
        mount_options = options["o"].replace("10.0.0.1", HOST)
        shell.run(
            f"mkdir -p /docker; {MOUNT} -i -t nfs -o {mount_options} {options['device']} /docker"
        )
        assert shell.run("ls /docker; umount /docker") == "db\n"
    code, output = shell.run_with_status("cat /mnt/port")  # a `soft` mount times out
    assert (code, output) == (1, "cat: can't open '/mnt/port': Input/output error\n")
    shell.run("umount -f -l /mnt")
