# Builds an image with the binary and license notices from 'make dist':
#
#	docker build -f deploy/Dockerfile -t stave dist
FROM scratch
ARG TARGETARCH
COPY stave-linux-${TARGETARCH} /stave
COPY LICENSES /LICENSES
USER 65532:65532
# gRPC, HTTP and Raft.
EXPOSE 7401 7501 7601
# Queries this node, using the container's environment variables. See docs/guides/operations.md.
HEALTHCHECK --interval=10s --timeout=5s --start-period=60s CMD ["/stave", "cluster", "status"]
ENTRYPOINT ["/stave"]
