"""Takes the lock at a path of ZooKeeper once, for a second."""

import sys
import time

from kazoo.client import KazooClient

hosts, path = sys.argv[1:]
client = KazooClient(hosts=hosts)
client.start()
lock = client.Lock(path, extra_lock_patterns=["-lock-"])
print("waits", flush=True)
with lock:
    print("holds", flush=True)
    time.sleep(1)
client.stop()
