# No --platform: the image must be built for the real processor, because an emulated process cannot be traced.
FROM debian:12-slim

# The servers of the presets. They are only installed: each test starts its own.
RUN apt-get update \
    && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends \
        ca-certificates git python3-venv \
        etcd-server mariadb-server nats-server nginx postgresql rabbitmq-server redis-server \
    && rm -rf /var/lib/apt/lists/*

RUN useradd --create-home --shell /bin/bash developer
USER developer
# The environment is outside the project, whose directory is shared with the host and slow.
RUN python3 -m venv /home/developer/venv
ENV PATH=/home/developer/venv/bin:$PATH
