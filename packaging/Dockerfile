# Untested: this image has not been built.
#
#   docker build -f packaging/Dockerfile -t dlm .
#   docker run -v dlm:/var/lib/dlm -p 127.0.0.1:7420:7420 dlm serve --insecure-listen --allowed-hosts localhost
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
ENV DLM_SERVE_LISTEN=:7420 STATE_DIRECTORY=/var/lib/dlm
VOLUME /var/lib/dlm
EXPOSE 7420 7421
ENTRYPOINT ["dlm"]
CMD ["serve"]
