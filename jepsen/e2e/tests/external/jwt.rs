//! JWT authentication with key files that openssl generated.

use cairn_e2e::ctl::{Tool, enable_auth, output};
use cairn_e2e::servers::Side;
use cairn_harness::programs;

#[test]
fn members_sign_and_verify_tokens_with_openssl_keys() {
    for (method, algorithm) in [
        ("RS256", "RSA -pkeyopt rsa_keygen_bits:2048"),
        ("ES256", "EC -pkeyopt ec_paramgen_curve:P-256"),
        ("ES384", "EC -pkeyopt ec_paramgen_curve:P-384"),
        ("ES512", "EC -pkeyopt ec_paramgen_curve:P-521"),
        ("EdDSA", "ED25519"),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let key = directory.path().join("key").display().to_string();
        for line in [
            format!("genpkey -algorithm {algorithm} -out {key}"),
            format!("pkey -in {key} -pubout -out {key}.pub"),
        ] {
            output(programs::command("openssl").args(line.split(' ')));
        }
        let token = format!("--auth-token=jwt,sign-method={method},priv-key={key},pub-key={key}.pub");
        let cluster = Side::Cairn.start(1, &[&token, "--bcrypt-cost=4"]);
        enable_auth(&cluster.client_url(0));
        assert_eq!(
            Tool::Etcdctl.run(&cluster.client_url(0), "--user=root:r put key value"),
            "OK\n",
            "{method}"
        );
    }
}
