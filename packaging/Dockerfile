# Untested: this image has not been built.
#
#   docker build -f packaging/Dockerfile -t dlm .
#
# By default the node listens only inside the container. Set DLM_SERVE_CLIENTS_FILE,
# DLM_SERVE_TLS_CERT and DLM_SERVE_TLS_KEY to serve other hosts. For development,
# without authentication:
#
#   docker run --name dlm -v dlm:/var/lib/dlm -p 127.0.0.1:7420:7420 dlm serve --insecure-listen --allowed-hosts localhost
#   docker exec dlm dlm cluster shorten-pause 0s
#
# Name the volume. A container on a new one cannot know whether an earlier one's locks are
# still held, so it grants nothing for max-ttl. The second command ends that pause. For a
# throwaway node, pass --pause-if-empty=false instead.
FROM golang:1.26 AS build
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
COPY . .
RUN CGO_ENABLED=0 GOWORK=off go build -trimpath -o /dlm ./cmd/dlm

FROM alpine:3
RUN adduser -D -u 10001 -h /var/lib/dlm dlm
COPY --from=build /dlm /usr/bin/dlm
USER 10001
ENV DLM_SERVE_LISTEN=:7420 DLM_SERVE_PAUSE_IF_EMPTY=true STATE_DIRECTORY=/var/lib/dlm
VOLUME /var/lib/dlm
EXPOSE 7420 7421
ENTRYPOINT ["dlm"]
CMD ["serve", "--loopback-fallback"]
