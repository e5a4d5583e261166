"""A Flask program that opens and uses everything at import, before its server forks the workers."""

import os
import time
from collections.abc import Callable
from contextlib import AbstractContextManager
from pathlib import Path

import flask

import ipc_suite
import kvstore
import rpcgen_py
from sunrpc_calc._generated.calc import CALC_V1Client, operands

app = flask.Flask(__name__)
store = kvstore.connect(timeout=60)
store.put("started", "yes")
calculator = CALC_V1Client(rpcgen_py.connect(os.environ["CALCULATOR"], timeout=60))
calculator.ADD(operands(1, 1))

name = os.environ["LOCK_NAME"]
mutex, rwlock = ipc_suite.Mutex(name), ipc_suite.ReadWriteLock(name)
records = ipc_suite.RecordFile("records", records=10)
locks: dict[str, Callable[[], AbstractContextManager[object]]] = {
    "mutex": lambda: mutex,
    "rwlock": rwlock.write_lock,
    "record": lambda: records.locked("counter"),
    "store": lambda: store.lock("counter", ttl=60),
}
with mutex, rwlock.write_lock(), records.locked("counter"):
    pass


@app.get("/get/<int:number>")
def get(number: int) -> list[object]:
    item = store.get(f"user/{number}")
    return [os.getpid(), item and item.text]


@app.get("/put/<int:number>")
def put(number: int) -> list[object]:
    return [os.getpid(), store.put(f"order/{number}", f"paid {number}").revision]


@app.get("/double/<int:number>")
def double(number: int) -> list[object]:
    return [os.getpid(), calculator.ADD(operands(number, number))]


@app.get("/count/<kind>/<int:_number>")
def count(kind: str, _number: int) -> list[object]:
    with locks[kind](), Path(kind).open("ab") as counter:
        value = counter.tell()
        time.sleep(0.005)  # lets another worker in, if the lock does
        counter.write(b".")
    return [os.getpid(), value]


@app.errorhandler(RuntimeError)
def show_error(error: RuntimeError) -> tuple[str, int]:
    return str(error), 500
