FROM alpine:3.22
RUN apk add --no-cache bash ca-certificates curl jq
COPY flockmq start /usr/bin/
# A copy over Samba loses the permissions.
RUN chmod 755 /usr/bin/flockmq /usr/bin/start
HEALTHCHECK --start-period=10m CMD ["flockmq", "health", "--live", "--config", "/run/flockmq/flockmq.toml"]
CMD ["/usr/bin/start"]
