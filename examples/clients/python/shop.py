"""Getting started with Stave's HTTP API, using only the standard library.

    python3 examples/clients/python/shop.py http://127.0.0.1:7501
"""

import json
import sys
import time
import urllib.error
import urllib.request


def send(method, path, body=None):
    data = None if body is None else json.dumps(body).encode()
    try:
        return urllib.request.urlopen(urllib.request.Request(node + path, data, method=method), timeout=10)
    except urllib.error.HTTPError as rejected:
        error = json.load(rejected)["error"]
        sys.exit(f"{method} {path}: {error['code']}: {error['message']}")


def call(method, path, body=None):
    with send(method, path, body) as response:
        return json.load(response)


def route(rows):
    """Prints the bucket of each row. An invalid row does not affect the others."""
    request = {"rows": rows, "create_partitions": True}
    for row, outcome in zip(rows, call("POST", "/v1/tables/pyshop.orders:route", request)["outcomes"]):
        if "error" in outcome:
            print(row, "has no bucket:", outcome["error"]["message"])
        else:
            r = outcome["route"]
            print(row, f"goes to partition {r['partition']}, bucket {r['bucket']} of {r['bucket_count']}")


def watch(prefix, revision):
    """Yields every change after a revision to keys with a prefix. Resumes if the stream is closed
    or idle for ten seconds. See docs/reference/api.md for the errors that can terminate a watch."""
    while True:
        try:
            with send("GET", f"/v1/watch?filter.key_prefix={prefix}&from_revision={revision}") as lines:
                for message in map(json.loads, lines):
                    if (message.get("error") or {}).get("code") in ("COMPACTED", "RESTORED"):
                        sys.exit(f"the watch ended: {message['error']['message']}")
                    batch = message.get("batch") or {}
                    yield from batch.get("changes", [])
                    if not batch.get("more"):
                        revision = (batch or message.get("bookmark") or {}).get("revision", revision)
        except OSError:
            time.sleep(1)


node = sys.argv[1]
call("POST", "/v1/databases", {"name": "pyshop"})
call("POST", "/v1/tables", {
    "table": "pyshop.orders", "buckets": 4, "partition_keys": ["day"], "bucket_keys": ["id"],
    "columns": [{"name": "id", "type": "BIGINT"}, {"name": "day", "type": "STRING"}, {"name": "price", "type": "DECIMAL(9,2)"}],
})
call("POST", "/v1/tables/pyshop.orders/partitions", {"partitions": [{"day": "monday"}]})
route([{"id": 3, "day": "monday", "price": 14.20}, {"id": 1234567890123456789, "day": "monday"}, {"id": "x", "day": "monday"}])

written = call("PUT", "/v1/kv/pyshop/open", {"text": "from 9 to 5"})
for change in watch("pyshop/", int(written["header"]["revision"]) - 1):
    print("watch event for", change["after"]["key_value"]["key"])
    break

call("POST", "/v1/tables/pyshop.orders:rescale", {"buckets": 6})
route([{"id": 3, "day": "monday"}, {"id": 3, "day": "tuesday"}])  # monday keeps its 4 buckets, tuesday is new

call("DELETE", "/v1/kv/pyshop/open")
call("DELETE", "/v1/databases/pyshop?cascade=true")
