# Image with `trellis` and `trellis-cli`. From the repository root: docker build -f deploy/Dockerfile -t trellis:0.6.0 .
# To run it, set TRELLIS_ADVERTISE and provide a certificate and a password, as deploy/compose.yaml does.
FROM rust:1.95-slim-trixie AS build
WORKDIR /trellis
COPY Cargo.toml Cargo.lock build.rs ./
COPY proto proto
COPY benches benches
COPY examples examples
COPY deploy/trellis.service deploy/install.sh deploy/
COPY src src
# The binaries are statically linked and need no libraries from the image.
RUN for program in trellis trellis-cli; do cargo rustc --release --locked --bin $program -- -C target-feature=+crt-static || exit; done

# Kubernetes needs a shell for the preStop hook and to send SIGHUP.
FROM debian:trixie-slim
COPY --from=build /trellis/target/release/trellis /trellis/target/release/trellis-cli /usr/local/bin/
# HTTPS routes need the CA certificates.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
# An empty volume mounted here inherits this owner. A user that the platform assigns, as on OpenShift, is in group 0.
RUN install -d -o 10001 -g 0 -m 770 /var/lib/trellis
USER 10001:10001
ENV TRELLIS_PORT=5000 TRELLIS_HOST=0.0.0.0 TRELLIS_DATA_DIR=/var/lib/trellis
EXPOSE 5000/tcp 5000/udp 15000/tcp
ENTRYPOINT ["trellis"]
