# A certificate with the manual's names must be valid at the manual's addresses, and at those that the members advertise.
sed s/NAMESPACE/default/g "$REPOSITORY/docs/statefulset.md" >page
names=$(grep '^| `cairn-member`' page | cut -d'|' -f5 | tr -d '` ' | sed -E 's/(^|,)([a-z*])/\1DNS:\2/g; s/,([0-9])/,IP:\1/g')
documented=$(grep '^Applications connect to' page | grep -oE '[a-z0-9.-]+:2379')
advertised=$(sed -nE 's|.*ETCD_ADVERTISE_CLIENT_URLS.*://\$\(ETCD_NAME\)(.*:2379).*|cairn-0\1 cairn-1\1 cairn-2\1|p' \
    "$REPOSITORY/server/packaging/kubernetes/base/cairn.yaml" | sed 's/$(POD_NAMESPACE)/default/g' | grep .)
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=cairn-member -keyout tls.key -out tls.crt \
    -addext "subjectAltName=$names"
url=https://127.0.0.1:2379
start member "$BIN/cairn" --cert-file=tls.crt --key-file=tls.key --listen-client-urls=$url --advertise-client-urls=$url
eventually curl -fsS --cacert tls.crt $url/health
for address in $documented $advertised; do
    curl -fsS --noproxy '*' --cacert tls.crt --resolve "$address:127.0.0.1" "https://$address/health"
done
