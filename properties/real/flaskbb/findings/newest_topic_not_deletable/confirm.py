"""An administrator deletes an older topic, and then the topic with the forum's newest post."""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[5]))
from properties.real.flaskbb.forum import Forum, install

with install() as (start, database), start() as (url, _), database.cursor() as cursor:
    forum = Forum(url)
    forum.post("/1/topic/new", title="Spam", content="Spam")
    older, newest = (forum.post(f"/topic/{n}/delete").status_code for n in (1, 2))
    cursor.execute("SELECT title FROM topics")
    remaining = [title for (title,) in cursor]
print(f"deleting the older topic answers {older}, and the newest {newest}; these remain: {remaining}")
sys.exit(0 if (older, newest, remaining) == (302, 500, ["Spam"]) else 1)
