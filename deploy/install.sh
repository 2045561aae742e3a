#!/bin/sh
# Installs and starts the node of this folder, which `trellis init` has written. Run it as root on that node's host.
# With --update, it replaces the settings of an installed node, and restarts it.
set -eu
cd "$(dirname "$0")"

# The variables for backups in S3.
install_environment() { [ ! -e environment ] || install -m 600 environment /etc/trellis/; }

if [ "${1:-}" = --update ]; then
    if [ "$(grep '^node-id' trellis.toml)" != "$(grep '^node-id' /etc/trellis/trellis.toml)" ]; then
        echo 'install.sh: this folder is for another node; nothing was changed' >&2
        exit 1
    fi
    install -m 640 -g trellis trellis.toml /etc/trellis/trellis.toml.new
    (cd /etc/trellis && runuser -u trellis -- /usr/local/bin/trellis --config trellis.toml.new --check-config)
    cp -p /etc/trellis/trellis.toml /etc/trellis/trellis.toml.previous
    mv /etc/trellis/trellis.toml.new /etc/trellis/trellis.toml
    install_environment
    install -m 644 trellis.service /etc/systemd/system/
    systemctl daemon-reload
    exec systemctl restart trellis
elif [ -e /etc/trellis/trellis.toml ] && ! cmp -s trellis.toml /etc/trellis/trellis.toml; then
    echo 'install.sh: this host has another /etc/trellis/trellis.toml; nothing was changed. --update replaces it' >&2
    exit 1
fi
# The programs may be beside this folder, or installed already.
for program in trellis trellis-cli; do
    if [ -f "../$program" ]; then install -m 755 "../$program" /usr/local/bin/; fi
done

id trellis >/dev/null 2>&1 || useradd --system --no-create-home --shell /usr/sbin/nologin trellis
install -d -m 750 -g trellis /etc/trellis
for file in trellis.toml password cluster.key ca.pem node.pem node-key.pem; do
    [ "$file" != password ] || [ -e password ] || continue
    # An installed secret may be newer.
    [ -e "/etc/trellis/$file" ] || install -m 640 -g trellis "$file" /etc/trellis/
done
install_environment
install -m 644 trellis.service /etc/systemd/system/

cd /etc/trellis
runuser -u trellis -- /usr/local/bin/trellis --config trellis.toml --check-config
systemctl daemon-reload
systemctl enable --now trellis
