"""A worker that holds a lock, watches the keys below jobs/, and does each job that appears.

    $ eval "$(kvctl cluster start)"
    $ kvctl put jobs/1 "a mail to Ann"
    $ python3 worker.py
    waiting for the lock
    waiting for jobs
    jobs/1: a mail to Ann

It does new jobs as soon as you put them, until Ctrl-C. Start a second worker in another terminal:
it waits for the lock, and takes over when the first one stops or dies. If a worker dies or loses
the cluster during a job, that job is done again.
"""

import sys
import time
from contextlib import suppress

import kvstore


def do_job(job: kvstore.Item) -> None:
    """Print the job. Put your own work here."""
    line = job.key + b": " + job.value
    print(line.decode(errors="backslashreplace"), flush=True)


def do_jobs(store: kvstore.Store, held: kvstore.HeldLock) -> None:
    """Do the jobs that exist, and each new one."""
    with store.follow(prefix="jobs/") as events:
        print("waiting for jobs", flush=True)
        for event in events:
            if event.kind != "put":
                continue
            held.check()  # raises if the lock is lost, for example after a network failure
            job = event.item
            do_job(job)
            with suppress(kvstore.ConflictError):  # somebody has put another job there meanwhile
                store.delete(job.key, if_revision=job.mod_revision)


def work(store: kvstore.Store) -> None:
    """Do jobs while holding the lock. After an outage, wait for the lock again."""
    while True:
        print("waiting for the lock", flush=True)
        with suppress(kvstore.LockLostError), store.lock("worker", ttl=10) as held:
            try:
                do_jobs(store, held)
            except kvstore.KvError as error:
                print(f"worker.py: {error}", file=sys.stderr)
                time.sleep(1)


def main() -> None:
    """Work for the cluster that KVCTL_SERVER names."""
    try:
        with suppress(KeyboardInterrupt), kvstore.connect() as store:
            work(store)
    except kvstore.KvError as error:
        sys.exit(f"worker.py: {error}")


if __name__ == "__main__":
    main()
