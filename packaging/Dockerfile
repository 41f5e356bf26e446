# Untested: this image has not been built.
#
#   docker build -f packaging/Dockerfile -t dlm .
#
# By default the node listens only inside the container. Set DLM_SERVE_CLIENTS_FILE,
# DLM_SERVE_TLS_CERT and DLM_SERVE_TLS_KEY to serve other hosts. For development,
# without authentication:
#
#   docker run -d --name dlm -p 127.0.0.1:7420:7420 \
#     -v dlm:/var/lib/dlm -v dlm-log:/var/log/dlm -e LOGS_DIRECTORY=/var/log/dlm \
#     dlm serve --new-cluster once --insecure-listen --allowed-hosts localhost
#
# That node grants at once, at dlm://localhost. The second volume records its first start.
# If it later finds the first volume empty, it has lost locks that may still be held, so it
# grants nothing for max-ttl (a day). Without --new-cluster, even the first start pauses.
# See "The pause after an empty start" in docs/daemon.md.
FROM golang:1.26 AS build
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
COPY . .
RUN CGO_ENABLED=0 GOWORK=off go build -trimpath -o /dlm ./cmd/dlm

FROM alpine:3
RUN adduser -D -u 10001 -h /var/lib/dlm dlm && mkdir /var/log/dlm && chown dlm /var/log/dlm
COPY --from=build /dlm /usr/bin/dlm
USER 10001
ENV DLM_SERVE_LISTEN=:7420 DLM_SERVE_PAUSE_IF_EMPTY=true STATE_DIRECTORY=/var/lib/dlm
VOLUME /var/lib/dlm
EXPOSE 7420 7421
ENTRYPOINT ["dlm"]
CMD ["serve", "--loopback-fallback"]
