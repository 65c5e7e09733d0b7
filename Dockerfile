# Builds an image that runs the static evtlog binary as an unprivileged user. The root file system
# can be read-only, because evtlog writes only to /data.
#
#   docker build --build-arg VERSION=$(git describe --tags --always) -t evtlog .
FROM golang:1.26 AS build
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
COPY . .
ARG VERSION
RUN CGO_ENABLED=0 go build -trimpath -ldflags "-s -w -X main.version=$VERSION" -o /out/evtlog ./cmd/evtlog \
	&& mkdir /out/data

FROM scratch
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=build /out/evtlog /evtlog
COPY --from=build --chown=65532:65532 /out/data /data
USER 65532:65532
WORKDIR /data
ENTRYPOINT ["/evtlog"]
