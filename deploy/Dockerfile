# The image of one node. Build it in the root of the repository:  docker build -f deploy/Dockerfile -t chronik .
ARG BASE=python:3.14-slim
FROM $BASE AS build
WORKDIR /source
COPY pyproject.toml setup.py constraints.txt README.md ./
COPY chronik chronik
COPY _chronik_kombu _chronik_kombu
COPY wal wal
COPY raft raft
COPY broker broker
COPY admin_api admin_api
COPY supervisor supervisor
COPY gateway gateway
COPY cli cli
COPY docs docs
# The C compiler is for the performance-critical modules. It does not get into the final image.
# CHRONIK_COMPILED=auto accepts an image that could not be compiled, and 0 compiles nothing.
ARG CHRONIK_COMPILED=1
# A container cannot install packages later. Without delta, the image is 145 MB smaller.
ARG EXTRAS=profile,sql,delta
RUN [ "$CHRONIK_COMPILED" = 0 ] || (apt-get update && apt-get install -y --no-install-recommends gcc libc6-dev) \
 || echo "the C compiler could not be installed"; \
    python -m venv /opt/chronik \
 && /opt/chronik/bin/pip install --no-cache-dir -c constraints.txt ".[$EXTRAS]" \
 && /opt/chronik/bin/python -m compileall -q /opt/chronik/lib
ARG REVISION=""
RUN if [ -n "$REVISION" ]; then echo "$REVISION" > "$(/opt/chronik/bin/python -I -c 'import chronik; print(chronik.__path__[0])')/REVISION"; fi

FROM $BASE
COPY deploy/image /opt/chronik-image
# Health checks of compose files use nc and curl. Those for Confluent's image expect that sh is bash.
# The base has no bytecode of the standard library, and a container cannot write it. Every process would compile what it imports.
RUN apt-get update && apt-get install -y --no-install-recommends netcat-openbsd curl && rm -rf /var/lib/apt/lists/* \
 && ln -sf bash /bin/sh \
 && python -m compileall -q -x '/(site-packages|dist-packages|tests?|idlelib|lib2to3)/' "$(python -c 'import sysconfig; print(sysconfig.get_path("stdlib"))')" \
 && useradd --system --uid 10001 --home-dir /var/lib/chronik chronik \
 && install -d -o chronik -g chronik /var/lib/chronik /var/lib/chronik/data /etc/chronik \
 && /opt/chronik-image/install.sh
COPY --from=build /opt/chronik /opt/chronik
ENV PATH=/opt/chronik/bin:$PATH:/opt/kafka/bin PYTHONUNBUFFERED=1 CHRONIK_IN_IMAGE=1
USER 10001
WORKDIR /var/lib/chronik
VOLUME /var/lib/chronik
EXPOSE 9092 9093 8080
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=5s --timeout=10s --start-period=60s --retries=3 CMD ["/opt/chronik-image/health"]
ENTRYPOINT ["/opt/chronik-image/entrypoint"]
CMD ["start"]
