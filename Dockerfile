# Builds the image from source. `packaging/make image` makes it without Docker, with the settings in packaging/image.json.
FROM --platform=$BUILDPLATFORM rust:1.100.1-bookworm AS build
ARG TARGETARCH
WORKDIR /source
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry,sharing=locked \
    --mount=type=cache,target=/source/target,sharing=locked \
    packaging/make --arch "$TARGETARCH" rootfs && mkdir /rootfs && tar -xf dist/*.rootfs.tar -C /rootfs

FROM scratch
COPY --from=build /rootfs/ /
USER 10001:10001
ENV PATH=/usr/bin
WORKDIR /var/lib/flockmq
VOLUME /var/lib/flockmq
EXPOSE 1883
HEALTHCHECK --interval=10s --start-period=10m CMD ["/usr/bin/flockmq", "health", "--config", "/etc/flockmq/flockmq.toml"]
ENTRYPOINT ["/usr/bin/flockmq"]
CMD ["serve", "--config", "/etc/flockmq/flockmq.toml"]
