"""Ready-made services for common servers, such as `sim.postgres` and `sim.redis`.

Each preset locates the installed server, builds its command and its `setup` commands, and passes
them to `service`. The user's options override the preset's defaults. Setup commands prepare the
peer's disk before the first start, and their result is cached.

To add a preset, follow `nats` (or `postgres`, if it needs setup) and list it in `PRESETS`.
"""

import shlex
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from itertools import pairwise
from pathlib import PurePath, PurePosixPath
from typing import Any, Final

from simharness.processes.net.names import service_of
from simharness.processes.tracer.shared.installed import find_installed
from simharness.services.shared.service_table import replica_ids
from simharness.services.system.definitions import (
    CommandLine,
    Service,
    SqlLogin,
    as_tuple,
    service,
    with_strategies,
    words_of,
)
from simharness.services.system.equipment import equip_etcd, equip_mongodb, equip_nats
from simharness.services.system.ready_line import ReadyLine
from simharness.support.errors import ArgumentError

ServerPath = str | PurePath | None
"""The absolute path of a server's program, or its name. None means the installed one."""
_COMMON_DEFAULTS: dict[str, Any] = {"file_faults": False}
"""A server's file changes would be most of the fault list, and they test the server rather than its clients."""
_POSTGRES_PORT: Final = 5432
_REDIS_PORT: Final = 6379
_POSTGRES_STARTUP: Final = b"\0\0\0\x17\0\3\0\0user\0postgres\0\0"
"""A client's first message, used as a readiness probe. During recovery the port is open, but the
reply is an error."""

_POSTGRES_SYNCFS: Final = "sed -i 's/^#\\(recovery_init_sync_method =\\) fsync/\\1 syncfs/' data/postgresql.conf"
"""Makes crash recovery sync the disk with one call instead of one per file. It has no effect before
version 14."""


class _ServerBinary:
    """Locates a server: the path that the user has `given`, or else the first installed name in `usual`.

    `program` is the command to run. `install` is the hint with which a test is skipped if the
    server is missing. It is empty for a user's path, so that a typo fails the test instead.
    """

    def __init__(self, given: object, package: str, *usual: str) -> None:
        if given is None:
            installed = filter(find_installed, usual)
            self.program = next(installed, usual[0])
            self.install = f"apt install {package}"
            return
        path = PurePosixPath(given if isinstance(given, str | PurePath) else "")
        # A relative path would lead elsewhere in a script of `setup`, which runs on the disk of the peer.
        if not path.name or not (path.is_absolute() or str(given) == path.name):
            rule = (
                f"must be the absolute path of the server's program, or a name such as {PurePosixPath(usual[0]).name!r}"
            )
            raise ArgumentError("server", rule)
        self.program = str(path)
        self.install = ""

    def tool(self, name: str) -> str:
        """Locate a companion program, such as `initdb`, from the same installation as the server."""
        path = PurePosixPath(self.program)
        if not path.is_absolute():
            return name  # the PATH of the peer leads to the server's folder
        folders = (path.parent, path.parent.parent / "bin", path.parent.parent / "scripts")
        return find_installed(name, ":".join(map(str, folders))) or str(path.with_name(name))


@with_strategies
def postgres(
    *settings: str,
    setup: str | Sequence[CommandLine] = (),
    user: str = "user",
    database: str = "",
    server: ServerPath = None,
    **options: Any,
) -> Service:
    """Describe the installed PostgreSQL, on port 5432. It accepts any password. `postgresql://NAME/postgres` connects to it.

    Args:
        settings: `name=value` strings, as in `postgresql.conf`.
        setup: Commands that run once while the server is up, such as a migration. They get the system's environment.
        user: A superuser besides `postgres`. Defaults to the peers' login name, which clients use if a URL names no user.
        database: A database besides `postgres`.
        server: The path to `postgres`, to use another version.
        options: As for `service`.

    Example:
        >>> db = sim.postgres("max_connections=20", setup="python -m shop.migrate")
        >>> shop = sim.system(db=db, env={"DATABASE_URL": "postgresql://db/postgres"})
    """
    binary = _ServerBinary(server, "postgresql", "postgres")
    base_settings = ("listen_addresses=*", "unix_socket_directories=/tmp", "shared_buffers=16MB", "autovacuum=off")
    flags = [f"--{setting}" for setting in (*base_settings, *settings)]
    create_commands = []
    if user != "postgres":
        create_commands.append([binary.tool("createuser"), "--superuser", user])
    if database not in ("", "postgres"):
        create_commands.append([binary.tool("createdb"), database])
    start = [binary.tool("pg_ctl"), "start", "--pgdata=data", "--wait", "--silent", "--log=/tmp/log"]
    start += ["-o", shlex.join(flags)]
    port = _configured_port(settings, _POSTGRES_PORT)
    client_flags = ["--host=/tmp", "--username=postgres"]
    setup_env = {"PGHOST": "localhost", "PGUSER": user, "PGDATABASE": database or "postgres"}
    if port != _POSTGRES_PORT:
        client_flags.append(f"--port={port}")
        setup_env["PGPORT"] = str(port)
    setup_script = _script_with_server(
        start=f"echo host all all all trust >> data/pg_hba.conf && {_POSTGRES_SYNCFS} && {shlex.join(start)}",
        preset_commands=[[*words, *client_flags] for words in create_commands],
        user_commands=as_tuple(setup, "setup"),
        stop=[binary.tool("pg_ctl"), "stop", "--pgdata=data", "--wait", "--silent"],
        client_env=setup_env,
    )
    defaults: dict[str, Any] = {
        "ready": ReadyLine("database system is ready to accept connections", port, _POSTGRES_STARTUP, b"R"),
        "stop_signal": "SIGINT",  # after SIGTERM it would wait for its clients
        "base_steps": _base_steps(options),
        "install": binary.install,
    }
    preset_service = service(
        [binary.program, "-D", "data", *flags],
        setup=[
            [
                binary.tool("initdb"),
                "--pgdata=data",
                "--username=postgres",
                "--auth=trust",
                "--encoding=UTF8",
                "--no-sync",
            ],
            setup_script,
        ],
        **(_COMMON_DEFAULTS | defaults | options),
    )
    # Without a host, libpq looks for a Unix socket, which only the machine of the server has.
    return replace(
        preset_service,
        usual_port=_POSTGRES_PORT,
        sql_login=SqlLogin(dialect="postgres", port=port, user="postgres"),
        client_env={"PGHOST": "localhost"},
        version_command=(binary.program, "--version"),
    )


@with_strategies
def redis(
    *settings: str, setup: str | Sequence[CommandLine] = (), server: ServerPath = None, **options: Any
) -> Service:
    """Describe the installed Redis (or Valkey, as a fallback), on port 6379. By default, a crash loses recent data.

    Args:
        settings: `name value` strings, as in `redis.conf`.
        setup: Commands that run once while the server is up.
        server: The path to `redis-server` or `valkey-server`, to use another version.
        options: As for `service`.

    Example:
        >>> durable = sim.redis("appendonly yes", "appendfsync always")
        >>> jobs = sim.system(queue=durable, env={"REDIS_URL": "redis://queue"})
    """
    flags = [word for setting in settings for word in shlex.split(f"--{setting.removeprefix('--')}")]
    binary = _ServerBinary(server, "redis-server", "redis-server", "valkey-server")
    client = binary.tool("valkey-cli" if binary.program.endswith("valkey-server") else "redis-cli")
    command = [binary.program, "--protected-mode", "no", *flags]
    # SIGTERM needs no password, unlike SHUTDOWN. It saves the data if the server has a save point.
    daemon = [*command, "--daemonize", "yes", "--pidfile", "setup.pid", "--save", "3600", "1"]
    port = _configured_port([f"port={value}" for flag, value in pairwise(flags) if flag == "--port"], _REDIS_PORT)
    port_flag = "" if port == _REDIS_PORT else f" -p {port}"
    wait_until_up = f"until {shlex.quote(client)}{port_flag} ping; do sleep 1; done"
    setup_script = _script_with_server(
        # `--version` fails early if the client is missing. Otherwise we would wait forever.
        start=f"{shlex.quote(client)} --version && {shlex.join(daemon)} && {wait_until_up}",
        preset_commands=(),
        user_commands=as_tuple(setup, "setup"),
        stop="kill $(cat setup.pid)",
    )
    defaults: dict[str, Any] = {
        "ready": ReadyLine("Ready to accept connections", port, b"PING\r\n", rb"\+PONG|-NOAUTH|-NOPERM"),
        "install": binary.install,
    }
    return replace(
        service(command, setup=[setup_script] if setup else (), **(_COMMON_DEFAULTS | defaults | options)),
        usual_port=_REDIS_PORT,
        version_command=(binary.program, "--version"),
    )


@with_strategies
def etcd(*flags: str, server: ServerPath = None, **options: Any) -> Service:
    """Describe the installed etcd, on port 2379. Its replicas form one cluster.

    As the subject of a workload, it brings a status, operator actions and small thresholds.

    Args:
        flags: Extra `etcd` flags.
        server: The path to `etcd`, to use another version.
        options: As for `service`.

    Example:
        >>> cluster = sim.system(store=sim.etcd("--election-timeout=500", replicas=3))
        >>> cluster.peers("store")
        ('store-1', 'store-2', 'store-3')
    """
    binary = _ServerBinary(server, "etcd-server", "etcd")

    def command(name: str, members: Sequence[str]) -> CommandLine:
        return [
            *(binary.program, f"--name={name}", "--data-dir=data"),
            *("--listen-client-urls=http://0.0.0.0:2379", f"--advertise-client-urls=http://{name}:2379"),
            *("--listen-peer-urls=http://0.0.0.0:2380", f"--initial-advertise-peer-urls=http://{name}:2380"),
            f"--initial-cluster={','.join(f'{member}=http://{member}:2380' for member in members)}",
            *flags,
        ]

    defaults: dict[str, Any] = {
        "ready": ReadyLine("ready to serve client requests", 2379, b"GET /health HTTP/1.0\r\n\r\n", rb"HTTP/\S+ 200"),
        "install": binary.install,
    }
    preset_service = equip_etcd(service(command, **(_COMMON_DEFAULTS | defaults | options)), flags)
    return replace(preset_service, usual_port=2379, version_command=(binary.program, "--version"))


@with_strategies
def mariadb(
    *settings: str,
    setup: str | Sequence[CommandLine] = (),
    user: str = "user",
    password: str = "",
    database: str = "test",
    server: ServerPath = None,
    **options: Any,
) -> Service:
    """Describe the installed MariaDB, on port 3306. `mysql://root@NAME/test` connects to it.

    Args:
        settings: `name=value` strings, as in `my.cnf`.
        setup: Commands that run once while the server is up, such as a migration. They get the system's environment.
        user: A user with all privileges, besides `root`. Defaults to the peers' login name.
        password: The password for `user`. `root` has none unless it is that user.
        database: An empty database.
        server: The path to `mariadbd`, to use another version.
        options: As for `service`.

    Example:
        >>> db = sim.mariadb("max_connections=20", user="shop", password="secret", database="shop")
        >>> shop = sim.system(db=db, env={"DATABASE_URL": "mysql://shop:secret@db/shop"})
    """
    binary = _ServerBinary(server, "mariadb-server", "mariadbd")
    base_settings = (
        "socket=/tmp/mysql.sock",
        "skip-name-resolve",
        "innodb_buffer_pool_size=16M",
        "innodb_log_file_size=8M",
    )
    flags = ["--no-defaults", "--datadir=./data", *[f"--{setting}" for setting in (*base_settings, *settings)]]
    statements = [f"CREATE DATABASE IF NOT EXISTS `{database.replace('`', '``')}`"]
    for name, secret in {"root": "", user: password}.items():
        account = f"{_quote_sql_string(name)}@'%'"
        statements += [f"CREATE USER {account} IDENTIFIED BY {_quote_sql_string(secret)}"]
        statements += [f"GRANT ALL ON *.* TO {account} WITH GRANT OPTION"]
    client = [binary.tool("mariadb"), "--no-defaults", "--socket=/tmp/mysql.sock", "--user=root", "--execute"]
    setup_script = _script_with_server(
        start=f"{shlex.join([binary.program, *flags])} & until {shlex.join(client)} 'DO 0'; do sleep 1; done",
        preset_commands=[[*client, "; ".join(statements)]],
        user_commands=as_tuple(setup, "setup"),
        stop=f"{shlex.join(client)} SHUTDOWN",
    )
    install = [binary.tool("mariadb-install-db"), *flags, "--auth-root-authentication-method=normal", "--skip-test-db"]
    defaults: dict[str, Any] = {
        "ready": ReadyLine("ready for connections", 3306, reply=rb".{4}\x0a"),  # a header, then protocol version 10
        "base_steps": _base_steps(options, settings),
        "install": binary.install,
    }
    return replace(
        service([binary.program, *flags], setup=[install, setup_script], **(_COMMON_DEFAULTS | defaults | options)),
        usual_port=3306,
        sql_login=SqlLogin(dialect="mariadb", port=_configured_port(settings, 3306), user=user, password=password),
        version_command=(binary.program, "--version"),
    )


_PLUGINS: Final = '"$(dirname "$(readlink -f "$(command -v "$1")")")/../plugins"'
"""A shell expression for RabbitMQ's plugin directory, given the server's command in `$1`."""
_LINK_MODULES: Final = f"""# link the modules of Erlang
ln -s {_PLUGINS} plugins && mkdir -p modules/all/ebin &&
libraries=$(erl -noshell -eval 'io:put_chars(code:lib_dir()), halt().') &&
ln -sf "$libraries"/*/ebin/*.beam "$PWD"/plugins/*/ebin/*.beam modules/all/ebin"""
"""Links all Erlang modules into one directory. Otherwise, most of the startup is spent searching up
to 100 directories for each of 1,000 modules."""


@with_strategies
def rabbitmq(
    *settings: str,
    user: str = "guest",
    password: str = "guest",  # noqa: S107  # the default of all clients
    server: ServerPath = None,
    **options: Any,
) -> Service:
    """Describe the installed RabbitMQ, on port 5672. `amqp://NAME` connects to it. Replicas do not form a cluster.

    Args:
        settings: `name = value` strings, as in `rabbitmq.conf`.
        user: The only user. It may connect from any host.
        password: Its password.
        server: The path to `rabbitmq-server`, to use another version.
        options: As for `service`.

    Example:
        >>> broker = sim.rabbitmq("heartbeat = 10")
        >>> jobs = sim.system(broker=broker, env={"CELERY_BROKER_URL": "amqp://broker"})
    """
    from simharness.processes.tracer.shared.protocol import HOME  # noqa: PLC0415  # slow, and the peer of each test imports presets

    # The command that Debian and Red Hat put in the PATH is a wrapper that only root may run.
    binary = _ServerBinary(server, "rabbitmq-server", "/usr/lib/rabbitmq/bin/rabbitmq-server", "rabbitmq-server")
    lines = ("loopback_users = none", f"default_user = {user}", f"default_pass = {password}", *settings)
    env = {
        "RABBITMQ_CONF_ENV_FILE": f"{HOME}/rabbitmq-env.conf",
        "RABBITMQ_CONFIG_FILE": f"{HOME}/rabbitmq.conf",
        "RABBITMQ_ENABLED_PLUGINS_FILE": f"{HOME}/enabled_plugins",
        "RABBITMQ_MNESIA_BASE": f"{HOME}/data",
        "RABBITMQ_LOG_BASE": "/tmp",  # noqa: S108  # a private one
        "RABBITMQ_LOGS": "-",
        "RABBITMQ_SERVER_CODE_PATH": f"{HOME}/modules/all/ebin",
        "RABBITMQ_PLUGINS_DIR": f"{HOME}/modules:{HOME}/plugins",
        "ERL_FLAGS": "+IOs false",  # else the scheduler sets a timer and polls each time that it waits
        "RUNNING_UNDER_SYSTEMD": "true",  # else the script hides the exit status of the server
    }
    defaults: dict[str, Any] = {
        "ready": ReadyLine("Server startup complete", 5672),
        "max_busy_calls": 2_000_000,
        "install": binary.install,
    }
    setup = [
        _write_file_command("rabbitmq.conf", lines),
        ["sh", "-c", _LINK_MODULES, "sh", binary.program],
        *as_tuple(options.pop("setup", ()), "setup"),
    ]
    preset_service = service([binary.program], setup=setup, **(_COMMON_DEFAULTS | defaults | options))
    # `rabbitmqctl version` would leave the daemon `epmd` on the real machine.
    version = ("sh", "-c", f"cd {_PLUGINS} && ls -d rabbit-[0-9]*", "sh", binary.program)
    return replace(preset_service, env=env | dict(preset_service.env), usual_port=5672, version_command=version)


@with_strategies
def nats(*flags: str, server: ServerPath = None, **options: Any) -> Service:
    """Describe the installed NATS, on port 4222. `nats://NAME` connects to it. Its replicas form one cluster.

    As the subject of a workload, a JetStream cluster brings a status, operator actions and small thresholds.

    Args:
        flags: Extra `nats-server` flags, such as `--jetstream`.
        server: The path to `nats-server`, to use another version.
        options: As for `service`.

    Example:
        >>> events = sim.system(bus=sim.nats("--jetstream", replicas=3), env={"NATS_URL": "nats://bus"})
    """
    binary = _ServerBinary(server, "nats-server", "nats-server")

    def command(name: str, members: Sequence[str]) -> CommandLine:
        routes = ",".join(f"nats://{member}:6222" for member in members if member != name)
        cluster = ("--cluster_name=nats", "--cluster=nats://0.0.0.0:6222", f"--routes={routes}") if routes else ()
        return [binary.program, f"--name={name}", "--store_dir=data", *cluster, *flags]

    defaults: dict[str, Any] = {"ready": ReadyLine("Server is ready", 4222, reply=b"INFO"), "install": binary.install}
    preset_service = equip_nats(service(command, **(_COMMON_DEFAULTS | defaults | options)), flags)
    return replace(preset_service, usual_port=4222, version_command=(binary.program, "--version"))


@with_strategies
def nginx(*directives: str, server: ServerPath = None, **options: Any) -> Service:
    """Describe the installed nginx. It is ready when port 80 is open; for another port, pass `ready`.

    Args:
        directives: The contents of the `http` block, as in a `conf.d` file. Include `listen 80`, because for non-root users
            the default port is 8000. Without directives, each request gets status 404.
        server: The path to `nginx`, to use another version.
        options: As for `service`.

    Example:
        >>> proxy = sim.nginx("server { listen 80; location / { proxy_pass http://api:8000; } }")
        >>> from_file = sim.nginx("include site.conf;", files={"site.conf": "deploy/site.conf"})
    """
    binary = _ServerBinary(server, "nginx", "nginx")
    # The paths that are compiled in belong to root.
    paths = [f"{kind}_temp_path /tmp/{kind};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")]
    http = ("access_log off;", *paths, *(directives or ["server { listen 80; return 404; }"]))
    lines = ("daemon off;", "pid /tmp/nginx.pid;", "error_log stderr;", "events {}", "http {", *http, "}")
    defaults: dict[str, Any] = {"ready": 80, "install": binary.install}
    setup = [_write_file_command("nginx.conf", lines), *as_tuple(options.pop("setup", ()), "setup")]
    if isinstance(files := options.get("files", {}), Mapping):  # else `service` refuses it
        options["files"] = {"/var/log/nginx": "", **files}  # most configurations write their logs there
    command = [binary.program, "-p", ".", "-c", "nginx.conf", "-e", "stderr"]
    return replace(
        service(command, setup=setup, **(_COMMON_DEFAULTS | defaults | options)),
        usual_port=80,
        version_command=(binary.program, "-v"),
    )


@with_strategies
def mongodb(*flags: str, replicas: int = 1, server: ServerPath = None, **options: Any) -> Service:
    """Describe the installed MongoDB, on port 27017. `mongodb://NAME` connects to it.

    As the subject of a workload, a replica set brings a status, operator actions and small thresholds.

    Args:
        flags: Extra `mongod` flags.
        replicas: Two or more form the replica set `rs`, at `mongodb://NAME-1,NAME-2`. This requires `pymongo`.
        server: The path to `mongod`, to use another version.
        options: As for `service`.

    Example:
        >>> shop = sim.system(db=sim.mongodb(replicas=3), env={"MONGO_URL": "mongodb://db-1,db-2,db-3/?replicaSet=rs"})
    """
    binary = _ServerBinary(server, "", "mongod")
    base_settings = ("--dbpath=.", "--bind_ip_all", "--quiet", "--wiredTigerCacheSizeGB=0.25")

    def has_joined(host: str) -> bool:
        """Return whether a member is ready. Polling the first member also creates the replica set."""
        import pymongo  # noqa: PLC0415  # only a replica set needs it

        members = replica_ids(service_of(host), replicas)
        with pymongo.MongoClient(host, directConnection=True, timeoutMS=2_000) as client:
            hello = client.admin.command("hello")
            if host == members[0] and "setName" not in hello:
                hosts = [{"_id": number, "host": member} for number, member in enumerate(members)]
                client.admin.command("replSetInitiate", {"_id": "rs", "members": hosts})
            elif host == members[0] and not hello.get("primary") and hello["lastWrite"]["opTime"]["t"] < 1:
                client.admin.command("replSetStepUp")  # else the first election begins after ten seconds
        return bool(hello["isWritablePrimary"] or (hello["secondary"] and "primary" in hello))

    defaults: dict[str, Any] = {
        "ready": ReadyLine("Waiting for connections", 27017) if replicas == 1 else has_joined,
        "ready_seconds": 60,
        "install": "conda install -c conda-forge mongodb" if server is None else "",
    }
    replica_flags = [] if replicas == 1 else ["--replSet=rs"]
    command = [binary.program, *base_settings, *replica_flags, *flags]
    preset_service = service(command, replicas=replicas, **(_COMMON_DEFAULTS | defaults | options))
    if replicas > 1:
        preset_service = equip_mongodb(preset_service, flags)
    return replace(preset_service, usual_port=27017, version_command=(binary.program, "--version"))


PRESETS: Final[Mapping[str, Callable[[], Service]]] = {
    preset.__name__: preset for preset in (postgres, redis, etcd, mariadb, mongodb, rabbitmq, nats, nginx)
}


def _write_file_command(file: str, lines: Sequence[str]) -> CommandLine:
    """Return a command that writes a file."""
    return ["sh", "-c", f'# write {file}\nprintf "%s\\n" "$@" > {file}', "sh", *lines]


def _configured_port(settings: Sequence[str], default: int) -> int:
    port = ""
    for setting in settings:
        name, _, value = str(setting).partition("=")
        if name == "port":
            port = value
    return int(port) if port.isdecimal() else default


def _base_steps(options: Mapping[str, Any], settings: Sequence[str] = ()) -> int:
    """Return how many leading setup commands can be cached independently of the peer's `files`.

    Only the first command, which creates the data directory with `settings`, is a candidate.
    """
    files = options.get("files")
    targets = [PurePosixPath(str(target)) for target in files] if isinstance(files, Mapping) else []
    # A setting may name a file, and an absolute path may replace a part of the installation.
    may_need_files = any(settings or target.is_absolute() or target.parts[:1] in ((), ("data",)) for target in targets)
    return 0 if may_need_files or options.get("writable") else 1


def _quote_sql_string(text: str) -> str:
    return "'" + text.replace("\\", "\\\\").replace("'", "''") + "'"


def _script_with_server(
    *,
    start: CommandLine,
    preset_commands: Sequence[CommandLine],
    user_commands: Sequence[CommandLine],
    stop: CommandLine,
    client_env: Mapping[str, str] | None = None,
) -> CommandLine:
    """Return a setup command that starts a server, runs commands against it, and stops it.

    This has to be a single script, because the machine boots afresh for each setup command.
    `client_env` has defaults for the variables that point the user's commands at the server.
    """
    steps = [_shell_line(command) for command in preset_commands]
    # The server's files are in HOME, but the user's commands run in the system's `directory`, if any.
    steps += [f'(cd "${{SIMHARNESS_DIRECTORY:-.}}" && {_shell_line(command)})' for command in user_commands]
    body = " && ".join(steps) if steps else "true"

    # Progress and error messages show a script's first line, so we put a title there.
    title = "; ".join(line if isinstance(line, str) else _shell_line(line) for line in user_commands or preset_commands)
    script = f"# {' '.join(title.split())}\n" if title else ""
    if client_env and user_commands:
        for name, value in client_env.items():
            script += f'[ "${name}" ] || export {name}={shlex.quote(value)}; '
    # Stop the server even after a failure, or the setup would never end.
    script += f"{_shell_line(start)} && {{ {body}; status=$?; {_shell_line(stop)} && exit $status; }}"
    return ["sh", "-c", script]


def _shell_line(command: CommandLine) -> str:
    return shlex.join(words_of(command, "setup"))
