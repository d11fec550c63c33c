"""Start gunicorn with two workers after the installation. A table lock lets both read the plugins before either writes."""

import sys
import time
from pathlib import Path
from tempfile import NamedTemporaryFile

sys.path.insert(0, str(Path(__file__).resolve().parents[5]))
from properties.real.flaskbb.forum import Forum, install

with install() as (start, database), database.cursor() as cursor, NamedTemporaryFile("r") as log:
    cursor.execute("LOCK plugin_registry IN SHARE MODE")
    with start("--workers=2", f"--error-logfile={log.name}") as (_, server):
        for _ in range(600):
            cursor.execute("SELECT count(*) FROM pg_locks WHERE NOT granted")
            if cursor.fetchone() == (2,):
                break
            time.sleep(0.2)
        database.commit()
        status = server.wait(120)
        is_duplicate = "uq_plugin_registry_name" in log.read()
    cursor.execute("DELETE FROM plugin_registry")
    database.commit()
    with start("--workers=1") as (url, _):
        control = Forum(url).get("/").status_code
print(f"one worker:  the forum answers {control}")
print(f"two workers: gunicorn exits with {status}; duplicate plugin: {is_duplicate}")
sys.exit(0 if control == 200 and status and is_duplicate else 1)
