"""Registrations: keys that exist as long as a program runs, even if a lease is lost."""

from typing import Any
from weakref import ref

from kvstore.client.base.flow import LINEARIZABLE, Flow, Sleep
from kvstore.client.base.validation import checked_key, checked_value
from kvstore.client.calls import changes, reads
from kvstore.client.calls.call_queues import Deadline
from kvstore.client.calls.call_runner import CallRunner
from kvstore.client.calls.changes import Transaction
from kvstore.client.calls.leases import LeaseKeeper
from kvstore.errors import KvError, LeaseNotFoundError
from rpcgen_py import rate_limited_logger

log = rate_limited_logger(__name__)


class ServiceRegistration(LeaseKeeper):
    """A key under a lease. If the lease is lost, the client puts the key under a new one."""

    def __init__(self, key: str | bytes, value: str | bytes, ttl: float) -> None:
        super().__init__(ttl)
        self._key = checked_key(key)
        self._name = self._key.decode(errors="backslashreplace")
        self._value = checked_value(value)

    def _warn_of_loss(self) -> None:
        log.warning(
            "the registration of %r has lost its lease, so it is being recreated; if this recurs, "
            "choose a longer ttl than %g s",
            self._name,
            self.ttl,
        )

    def grant(self, runner: CallRunner, deadline: Deadline) -> Flow[None]:
        """Get the first lease, and put the key, even if it already exists."""
        yield from super().grant(runner, deadline)
        # To put the key again later, the client must have permission to read it. `previous` needs
        # that permission, so a client without it fails now.
        operation = changes.put_op(self._key, self._value, lease=self.id, previous=True)
        call = changes.put(operation, "quorum")
        yield from runner.run_until(call._replace(is_urgent=True), deadline)

    def keep_alive(self, runner: CallRunner, user: ref[Any]) -> Flow[None]:
        """Renew the lease, and re-create the key if missing, until `user` is garbage-collected."""
        pause, has_lease = self.interval, True
        while True:
            yield Sleep(pause)
            if user() is None:
                return
            try:
                try:
                    if has_lease:
                        yield from self.renew(runner, runner.deadline_in(self.ttl))
                except LeaseNotFoundError:
                    has_lease = False
                    self._warn_of_loss()
                if not has_lease:
                    yield from super().grant(runner, runner.deadline_in(self.ttl))
                    has_lease = True
                yield from self._put_if_absent(runner)
                pause = self.interval
            except KvError as error:
                error.details += (f"cannot renew the registration of {self._name!r}",)
                runner.report_outage(error)
                pause = self.ttl / 10  # the next attempt may succeed in time

    def _put_if_absent(self, runner: CallRunner) -> Flow[None]:
        """Put the key unless it exists. If another program has put it, leave it alone."""
        item = yield from runner.run(
            reads.get(self._key, revision=0, freshness=LINEARIZABLE), self.ttl
        )
        if item is None:
            transaction = Transaction().when(self._key, create_revision=0)
            transaction.then.put(self._key, self._value, lease=self.id)
            yield from runner.run(transaction.build_call()._replace(is_urgent=True), self.ttl)
