"""Starts the server of each preset outside the simulator, on loopback."""

import os
import re
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from simharness.processes.tracer.shared.installed import find_installed

_REDIS = 'exec "$0" --bind 127.0.0.1 --port $PORT'
SERVERS = {
    "postgres": (
        "postgres",
        """"${0%/*}/initdb" --no-sync --auth=trust --encoding=UTF8 --username=postgres data
        exec "$0" -D data -h 127.0.0.1 -p $PORT -k ''""",
        "ready to accept connections",
    ),
    "redis": ("redis-server", _REDIS, "Ready to accept connections"),
    "valkey": ("valkey-server", _REDIS, "Ready to accept connections"),
    "etcd": (
        "etcd",
        """url=http://127.0.0.1
        exec "$0" --listen-client-urls $url:$PORT --advertise-client-urls $url:$PORT --listen-peer-urls $url:$PORT2""",
        "serving insecure client requests|serving client traffic",
    ),
    "mariadb": (
        "mariadbd",
        """flags="--no-defaults --datadir=$PWD/data --innodb-log-file-size=8M --user=$(id -un)"
        mariadb-install-db $flags --auth-root-authentication-method=normal
        exec "$0" $flags --bind-address=127.0.0.1 --port=$PORT --socket=$PWD/socket""",
        "ready for connections",
    ),
    "mongodb": (
        "mongod",
        'exec "$0" --dbpath . --bind_ip 127.0.0.1 --port $PORT --nounixsocket',
        "Waiting for connections",
    ),
    "rabbitmq": (
        "/usr/lib/rabbitmq/bin/rabbitmq-server",
        """export ERL_EPMD_ADDRESS=127.0.0.1 ERL_EPMD_PORT=$PORT2 RABBITMQ_DIST_PORT=$PORT3 RABBITMQ_NODENAME=test@localhost
        export RABBITMQ_NODE_IP_ADDRESS=127.0.0.1 RABBITMQ_NODE_PORT=$PORT RABBITMQ_LOGS=- RUNNING_UNDER_SYSTEMD=true
        export RABBITMQ_MNESIA_BASE=$PWD RABBITMQ_LOG_BASE=$PWD RABBITMQ_ENABLED_PLUGINS_FILE=$PWD/plugins
        export ERL_FLAGS='-kernel inet_dist_use_interface {127,0,0,1}'
        epmd & # else Erlang starts it as a daemon, which would outlive the test
        until epmd -names; do sleep 0.1; done
        exec "$0" """,
        "Server startup complete",
    ),
    "nats": ("nats-server", 'exec "$0" --addr 127.0.0.1 --port $PORT --jetstream --store_dir .', "Server is ready"),
    "nginx": (
        "nginx",
        """paths=$(printf '%s_temp_path tmp;' client_body proxy fastcgi uwsgi scgi)
        echo "daemon off; pid pid; error_log stderr notice; events {} http { access_log off; $paths
            server { listen 127.0.0.1:$PORT; location = / { return 200; } location / { return 404; } } }" >conf
        exec "$0" -p . -c conf -e stderr""",
        "start worker process",
    ),
}
"""The program, a script that gets its path as `$0`, and a pattern of the output that says that it is ready."""


class Server:
    def __init__(self, process: subprocess.Popen, port: int) -> None:
        self.process, self.port = process, port
        self._family = set()

    def signal_all(self, number: int) -> None:
        """Signal the server and its descendants. Those of PostgreSQL leave its process group."""
        import psutil  # not every environment has it

        if self.process.poll() is None:
            root = psutil.Process(self.process.pid)
            self._family |= {root, *root.children(recursive=True)}
        for process in self._family:
            with suppress(psutil.NoSuchProcess):
                process.send_signal(number)


@contextmanager
def start_server(name: str) -> Iterator[Server]:
    program, script, ready = SERVERS[name]
    path = find_installed(program)
    with ExitStack() as stack:
        listeners = {
            key: stack.enter_context(socket.create_server(("127.0.0.1", 0))) for key in ("PORT", "PORT2", "PORT3")
        }
        ports = {key: str(listener.getsockname()[1]) for key, listener in listeners.items()}
    with tempfile.TemporaryDirectory() as directory, (log := Path(directory, "log")).open("w") as output:
        user = "nobody" if name == "postgres" and os.geteuid() == 0 else None  # it refuses to run as root
        if user:
            shutil.chown(directory, user)
        env = {"PATH": os.environ["PATH"], "HOME": directory, **ports}
        process = subprocess.Popen(
            ["sh", "-ec", script, path], cwd=directory, env=env, user=user, stdout=output, stderr=output
        )
        server, deadline = Server(process, int(ports["PORT"])), time.monotonic() + 300
        try:
            while not re.search(ready, text := log.read_text("utf-8", "replace")):
                assert process.poll() is None, text
                assert time.monotonic() < deadline, text
                time.sleep(0.1)
            yield server
        finally:
            server.signal_all(signal.SIGKILL)
            process.wait()
