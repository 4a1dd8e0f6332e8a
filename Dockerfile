# Both programs. The entry point is the command: see docs/platforms.md.
FROM rust:1.95-bookworm AS build
WORKDIR /source
COPY . .
RUN cargo build --release --locked --package kvwatch-cli --package kvwatch-server --features kvwatch-server/mimalloc \
    && python3 tools/packaging/licenses.py kvwatch-cli kvwatch-server > LICENSE-THIRD-PARTY

# The scripts of `kvwatch run` need a shell.
FROM debian:bookworm-slim
# The registry links the image to its repository by the first label.
LABEL org.opencontainers.image.source="https://github.com/kvwatch/kvwatch" \
      org.opencontainers.image.licenses="MIT OR Apache-2.0"
RUN apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates \
    && rm -rf /var/lib/apt/lists/* \
    && useradd --uid 10001 --home-dir /data kvwatch \
    && install -d -o kvwatch -g kvwatch /data
COPY --from=build /source/target/release/kvwatch /source/target/release/kvwatch-server /usr/local/bin/
COPY --from=build /source/LICENSE-* /usr/share/doc/kvwatch/
USER 10001
WORKDIR /data
EXPOSE 2379 8080
ENTRYPOINT ["kvwatch"]
CMD ["--help"]
