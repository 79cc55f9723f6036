"""A social network's event stream as JSON lines, shaped after JSONBench: nested records whose members depend on the event's type."""

import json
import random
from pathlib import Path

START = 1_700_000_000_000_000
COLLECTIONS = ["feed.like"] * 9 + ["graph.follow"] * 5 + ["feed.post"] * 3 + ["feed.repost"] * 2 + ["graph.block"]
LANGUAGES = ["en"] * 5 + ["ja", "ja", "pt", "de", "es"]


def write(path: Path, rows: int) -> None:
    """Writes the events of one day in time order. No value needs escaping in COPY's text format."""
    r = random.Random(1)

    def token(bits: int) -> str:
        return f"{r.getrandbits(bits):0{bits // 4}x}"

    users = [f"user:{token(96)}" for _ in range(rows // 10)]
    words = ["".join(r.choices("etaoinshrdlu", k=r.randint(2, 9))) for _ in range(3000)]

    def user() -> str:
        return users[int(r.random() ** 3 * len(users))]

    def reference() -> dict[str, str]:
        return {"cid": token(160), "uri": f"at://{user()}/feed.post/{token(48)}"}

    def record(collection: str, second: int) -> dict[str, object]:
        made: dict[str, object] = {"type": collection, "created": f"2023-11-15T{second // 3600:02}:{second // 60 % 60:02}:{second % 60:02}Z"}
        if collection != "feed.post":
            return {**made, "subject": reference() if collection.startswith("feed") else user()}
        if r.random() < 0.4:
            made["reply"] = {"parent": reference(), "root": reference()}
        if r.random() < 0.2:
            made[f"extension_{r.randrange(200)}"] = r.randrange(1000)
        return {**made, "text": " ".join(r.choices(words, k=r.randint(2, 30))), "langs": [r.choice(LANGUAGES)]}

    with path.open("w", encoding="utf-8") as file:
        for row in range(rows):
            offset = row * 86_400_000_000 // rows + r.randrange(1000)
            client = {"app": r.randrange(50), "latency": round(r.expovariate(0.02), 2), "mobile": r.random() < 0.7,
                      "country": f"c{int(r.random() ** 2 * 90)}" if r.random() < 0.95 else None}
            event: dict[str, object] = {"did": user(), "time_us": START + offset, "kind": "commit", "client": client}
            if r.random() < 0.01:
                event.update(kind="identity", identity={"handle": f"{r.choice(words)}.example", "seq": row})
            else:
                collection = r.choice(COLLECTIONS)
                commit: dict[str, object] = {"collection": collection, "operation": "delete", "rev": token(48), "rkey": token(48)}
                if r.random() < 0.95:
                    commit.update(operation="create", cid=token(160), record=record(collection, offset // 1_000_000))
                event["commit"] = commit
            file.write(json.dumps(event) + "\n")
