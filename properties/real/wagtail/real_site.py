"""Real PostgreSQL and Wagtail on loopback, for the scripts in `findings`. No simulator."""

import os
import shutil
import subprocess
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

import httpx
import psycopg

from properties.real.real_servers import HOST, free_port, postgres, serve


class Site:
    """A browser that is logged in to the admin, and a database connection."""

    def __init__(self, port, db_port):
        self.sql = psycopg.connect(host=HOST, port=db_port, user="postgres", autocommit=True).execute
        self.client = httpx.Client(base_url=f"http://{HOST}:{port}", timeout=120, headers={"Connection": "close"})
        self.client.get("/admin/login/")
        self.submit("login/", username="ada", password="secret")

    def submit(self, path, **fields):
        """Post a form of the admin, and return the status."""
        token = {"csrfmiddlewaretoken": self.client.cookies["csrftoken"]}
        return self.client.post(f"/admin/{path}", data=token | fields).status_code

    def publish(self, path, slug):
        return self.submit(path, title=slug, slug=slug, **{"action-publish": "1"})

    def add_child(self, parent, slug):
        return self.publish(f"pages/add/home/homepage/{parent}/", slug)

    def add_section(self, slug):
        """Add a page below the home page, and return its id."""
        assert self.add_child(3, slug) == 302
        return self.read("id", slug)

    def read(self, column, slug):
        row = self.sql(f"SELECT {column} FROM wagtailcore_page WHERE slug = %s", [slug]).fetchone()
        return row and row[0]


@contextmanager
def wagtail():
    """Create a project with `settings.py`, start both servers, and yield a `Site`."""
    with postgres() as db_port, TemporaryDirectory() as directory:
        env = {"DJANGO_SETTINGS_MODULE": "settings", "DJANGO_SUPERUSER_PASSWORD": "secret"}
        env |= {"DB_HOST": HOST, "PGPORT": str(db_port)}
        shutil.copy(Path(__file__).with_name("settings.py"), directory)
        for command in (
            "wagtail start mysite .",
            "python manage.py migrate --skip-checks -v0",
            "python manage.py createsuperuser --skip-checks --noinput --username ada --email ada@example.com",
        ):
            subprocess.run(command.split(), cwd=directory, env=os.environ | env, stdout=subprocess.DEVNULL, check=True)
        port = free_port()
        with serve(f"gunicorn mysite.wsgi --threads 4 -t 0 -b {HOST}:{port}".split(), port, cwd=directory, env=env):
            yield Site(port, db_port)
