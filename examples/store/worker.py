"""A worker that does the jobs below jobs/, oldest first, and waits for new ones.

    $ eval "$(kvctl cluster start)"
    $ kvctl put jobs/1 "a mail to Ann"
    $ python3 worker.py
    waiting for jobs
    jobs/1: a mail to Ann

It runs until Ctrl-C. Start more workers in other terminals, and they share the jobs. A worker
claims jobs/NAME by creating jobs/.busy/NAME under its lease, so if it dies or loses the
cluster, the claim expires and the job is done again.
"""

import sys
import time
from contextlib import suppress

import kvstore

JOBS, BUSY = b"jobs/", b"jobs/.busy/"
MAX_KEY_BYTES = 8192


def do_job(job: kvstore.Item) -> None:
    """Print the job. Put your own work here."""
    line = job.key + b": " + job.value
    print(line.decode(errors="backslashreplace"), flush=True)


def claim_key(key: bytes) -> bytes:
    """Return the key that claims a job."""
    return (BUSY + key.removeprefix(JOBS))[:MAX_KEY_BYTES]


def try_job(store: kvstore.Store, lease: kvstore.Lease, job: kvstore.Item) -> None:
    """Claim a job, do it and delete it, unless another worker is faster."""
    claim = claim_key(job.key)
    txn = store.txn().when(job.key, mod_revision=job.mod_revision).when(claim, lease=0)
    txn.then.put(claim, "", lease=lease)
    if not (claimed := txn.commit()):
        return
    do_job(job)
    txn = store.txn().when(job.key, mod_revision=job.mod_revision).when(claim, lease=lease)
    txn.then.delete(job.key).delete(claim)
    if not txn.commit():
        # The job was queued again, so it stays. If the lease has expired instead, this raises.
        store.delete(claim, if_revision=claimed.revision)


def work(store: kvstore.Store) -> None:
    """Do jobs forever. Raises `KvError` after an outage, or if the lease is lost."""
    # The watch begins before the keys are read, so that it misses no change.
    with store.lease(ttl=10) as lease, store.watch(prefix=JOBS) as events:
        print("waiting for jobs", flush=True)
        items = {
            item.key: item
            for item in sorted(store.range(prefix=JOBS), key=lambda item: item.mod_revision)
        }
        while True:
            jobs = (item for key, item in items.items() if not key.startswith(BUSY))
            if job := next((job for job in jobs if claim_key(job.key) not in items), None):
                try_job(store, lease, job)  # whoever gets the job causes an event
            for event in events.poll():
                items.pop(event.key, None)  # a job that is queued again goes to the back
                if event.kind == "put":
                    items[event.key] = event.item


def main() -> None:
    """Work for the cluster that KVCTL_SERVER names, and start again after an error."""
    with suppress(KeyboardInterrupt), kvstore.connect() as store:
        while True:
            try:
                work(store)
            except kvstore.KvError as error:
                print(f"worker.py: {error}", file=sys.stderr)
                time.sleep(1)


if __name__ == "__main__":
    main()
