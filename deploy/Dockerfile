# The image of one node. Build it in the root of the repository:  docker build -f deploy/Dockerfile -t chronik .
FROM python:3.11-slim AS build
WORKDIR /source
COPY pyproject.toml setup.py constraints.txt README.md ./
COPY chronik chronik
COPY wal wal
COPY raft raft
COPY broker broker
COPY admin_api admin_api
COPY supervisor supervisor
COPY client client
COPY gateway gateway
COPY cli cli
# The C compiler is for the performance-critical modules. It does not get into the final image.
RUN (apt-get update && apt-get install -y --no-install-recommends gcc libc6-dev) || echo "no C compiler: the broker will run interpreted, and slower"; \
    python -m venv /opt/chronik \
 && /opt/chronik/bin/pip install --no-cache-dir -c constraints.txt '.[profile]' \
 && /opt/chronik/bin/python -m compileall -q /opt/chronik/lib
ARG REVISION=""
RUN if [ -n "$REVISION" ]; then echo "$REVISION" > "$(/opt/chronik/bin/python -I -c 'import chronik; print(chronik.__path__[0])')/REVISION"; fi

FROM python:3.11-slim
RUN useradd --system --uid 10001 --home-dir /var/lib/chronik chronik \
 && install -d -o chronik -g chronik /var/lib/chronik /var/lib/chronik/data /etc/chronik \
 && install -d -m 1777 /var/lib/kafka/data /bitnami/kafka
COPY --from=build /opt/chronik /opt/chronik
ENV PATH=/opt/chronik/bin:$PATH PYTHONUNBUFFERED=1
USER 10001
WORKDIR /var/lib/chronik
VOLUME /var/lib/chronik
EXPOSE 9092 9093 8080
STOPSIGNAL SIGTERM
# The check must not use a proxy: Docker can set http_proxy in every container.
HEALTHCHECK --interval=5s --timeout=3s --start-period=15s --retries=3 \
  CMD ["python", "-c", "import os, urllib.request as u; u.build_opener(u.ProxyHandler({})).open('http://127.0.0.1:%s/health/ready?exclude=disk_full' % os.environ.get('CHRONIK_ADMIN_PORT', '8080'), timeout=2)"]
ENTRYPOINT ["chronik-server"]
CMD ["start"]
