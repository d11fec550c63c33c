"""One client uploads version 1.1 while another deletes 1.0. The index must then offer only 1.1 to pip."""

import re
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

import httpx

sys.path.insert(0, str(Path(__file__).resolve().parents[5]))
from properties.real.real_servers import HOST, concurrently, free_port, postgres, serve

ROUNDS = 10
PORT = free_port()
client = httpx.Client(base_url=f"http://{HOST}:{PORT}", timeout=60, trust_env=False)


def upload(name, version):
    form = {":action": "file_upload", "name": name, "version": version}
    file = (f"{name}-{version}.tar.gz", b"code")
    client.post("root/dev/", data=form, files={"content": file}).raise_for_status()


def is_wrong(name, run):
    upload(name, "1.0")
    run(lambda: upload(name, "1.1"), lambda: client.delete(f"root/dev/{name}/1.0").raise_for_status())
    offered = sorted(set(re.findall(r"-(1\.\d)\.tar", client.get(f"root/dev/+simple/{name}/").text)))
    print(f"  {name}: both requests succeed, and the index offers {offered}")
    return offered != ["1.1"]


with postgres() as db_port, TemporaryDirectory() as directory:
    options = [
        "--serverdir",
        directory,
        "--storage",
        f"pg8000:host={HOST},port={db_port},user=postgres,database=postgres",
    ]
    subprocess.run(["devpi-init", *options, "--no-root-pypi", "--root-passwd", "secret"], check=True)
    with serve(["devpi-server", *options, "--host", HOST, "--port", str(PORT), "--argon2-memory-cost", "64"], PORT):
        login = client.post("+login", json={"user": "root", "password": "secret"})
        client.auth = "root", login.json()["result"]["password"]
        client.put("root/dev", json={"volatile": True}).raise_for_status()
        control = is_wrong("forward", lambda a, b: (a(), b())) + is_wrong("backward", lambda a, b: (b(), a()))
        concurrent = sum(is_wrong(f"concurrent{number}", concurrently) for number in range(ROUNDS))
print(f"wrong in {control} of 2 serial orders, and in {concurrent} of {ROUNDS} concurrent rounds")
sys.exit(0 if concurrent and not control else 1)
