use super::*;

/// A CA, as PEM, and the DER of it.
fn authority(name: &str) -> (String, Vec<u8>) {
    let key = rcgen::KeyPair::generate().unwrap();
    let params = rcgen::CertificateParams::new([name.to_owned()]).unwrap();
    let certificate = params.self_signed(&key).unwrap();
    (certificate.pem(), certificate.der().to_vec())
}

fn read(file: impl AsRef<[u8]>) -> Result<Vec<Vec<u8>>, String> {
    let found = certificates(file.as_ref()).map_err(|problem| problem.to_string())?;
    Ok(found.iter().map(|der| der.to_vec()).collect())
}

#[test]
fn certificates_are_read_however_they_were_saved() {
    let ((one, one_der), (two, two_der)) = (authority("one"), authority("two"));
    let both = vec![one_der, two_der];
    let plain = format!("{one}{two}");
    let utf16: Vec<u8> = "\u{feff}"
        .encode_utf16()
        .chain(plain.encode_utf16())
        .flat_map(u16::to_le_bytes)
        .collect();
    let latin = [&b"# f\xfcr Osten\n"[..], plain.as_bytes()].concat();
    let indented: String = plain.lines().map(|line| format!("    {line}  \n")).collect();
    for (how, file) in [
        ("as written", plain.clone().into_bytes()),
        (
            "joined without a line end",
            format!("{}{two}", one.trim_end()).into_bytes(),
        ),
        ("no line end at all", plain.replace('\n', " ").into_bytes()),
        ("CRLF", plain.replace('\n', "\r\n").into_bytes()),
        ("CR", plain.replace('\n', "\r").into_bytes()),
        ("out of JSON", plain.replace('\n', "\\n").into_bytes()),
        ("byte-order mark", format!("\u{feff}{plain}").into_bytes()),
        (
            "two byte-order marks",
            format!("\u{feff}{one}\u{feff}{two}").into_bytes(),
        ),
        ("UTF-16", utf16),
        ("a comment in another encoding", latin),
        ("indented", indented.into_bytes()),
        ("blank lines", plain.replace('\n', "\n\n").into_bytes()),
        ("a dash lost", plain.replacen("-----", "----", 1).into_bytes()),
        (
            "dashes of a word processor",
            plain.replace("-----", "\u{2014}\u{2013}-").into_bytes(),
        ),
        (
            "lower case",
            plain.replace("BEGIN CERTIFICATE", "Begin Certificate").into_bytes(),
        ),
        (
            "as `openssl x509 -text` prints",
            format!(
                "Certificate:\n    Data:\n        Signature Algorithm: ecdsa-with-SHA256\n            30:45:02\n{one}\
                 Bag Attributes\n    localKeyID: 01 \nsubject=CN = two\n---\n{two}---\n-- end of list --\n"
            )
            .into_bytes(),
        ),
    ] {
        assert_eq!(read(file), Ok(both.clone()), "{how}");
    }
}

#[test]
fn damaged_blocks_are_reported_with_their_line() {
    let ((one, _), (two, _)) = (authority("one"), authority("two"));
    let without = |text: &str| format!("{one}{}", two.replacen(text, "", 1));
    let lost_line = {
        let mut lines: Vec<&str> = two.lines().collect();
        lines.remove(3);
        format!("{one}{}\n", lines.join("\n"))
    };
    let line = one.lines().count() + 1;
    for (file, at, why) in [
        (
            without("-----BEGIN CERTIFICATE-----\n"),
            line,
            "whose `-----BEGIN …-----` is missing",
        ),
        (without("-----END CERTIFICATE-----\n"), line, "has no end"),
        (format!("{one}{}", two.replacen("-----\n", "\n", 1)), line, "cut off"),
        (lost_line, line, "damaged"),
        (
            format!("{one}{}", two.replacen('M', "*", 1)),
            line + 1,
            "`*` is not Base64",
        ),
        (
            format!("{one}{}", two.replace("CERT", "TRUSTED CERT")),
            line,
            "openssl x509",
        ),
        (
            format!("{one}{}", two.replace("CERTIFICATE", "PKCS7")),
            line,
            "openssl pkcs7",
        ),
        (
            format!("{one}{}", two.replace("CERTIFICATE", "X509 CRL")),
            line,
            "revocation list",
        ),
        (
            format!("{one}{}", two.replace("CERTIFICATE", "CERTFICATE")),
            line,
            "`CERTFICATE` is no certificate",
        ),
        (
            format!("{one}{}", two.replace("END CERTIFICATE", "END PRIVATE KEY")),
            line,
            "has no end",
        ),
        (format!("{one}-----END CERTIFICATE-----\n"), line, "has no BEGIN line"),
    ] {
        let problem = read(&file).unwrap_err();
        assert!(problem.starts_with(&format!("line {at}: ")), "{problem}\n{file}");
        assert!(problem.contains(why), "{problem}\n{file}");
    }
    let (_, der) = authority("one");
    for (file, why) in [(&b""[..], "empty"), (&der, "binary"), (b"hello", "BEGIN")] {
        let problem = read(file).unwrap_err();
        assert!(
            problem.starts_with("holds no certificate") && problem.contains(why),
            "{problem}"
        );
    }
}

#[test]
fn a_file_has_one_private_key() {
    let key = rcgen::KeyPair::generate().unwrap();
    let (pem, der) = (key.serialize_pem(), key.serialize_der());
    let (certificate, _) = authority("one");
    let parameters = "-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n";
    for file in [
        pem.clone(),
        format!("{parameters}{pem}"),
        format!("{}{pem}", certificate.trim_end()),
        pem.replace('\n', "\r\n"),
    ] {
        assert_eq!(
            private_key(file.as_bytes()).map(|key| key.secret_der().to_vec()),
            Ok(der.clone())
        );
        assert!(certificates(file.as_bytes()).is_ok() == file.contains("CERTIFICATE"));
    }
    let other = rcgen::KeyPair::generate().unwrap().serialize_pem();
    for (file, why) in [
        (
            format!("{pem}{other}"),
            "a second private key; the first begins in line 1",
        ),
        (pem.replace("PRIVATE", "ENCRYPTED PRIVATE"), "openssl pkey"),
        (
            pem.replacen("-----\n", "-----\nProc-Type: 4,ENCRYPTED\n", 1),
            "is encrypted",
        ),
        (certificate, "holds no private key"),
    ] {
        let problem = private_key(file.as_bytes()).unwrap_err().to_string();
        assert!(problem.contains(why), "{problem}");
        assert!(!problem.contains(&pem[40..60]), "{problem}");
    }
}

#[test]
fn public_keys_are_given_one_by_one() {
    let keys = [0; 2].map(|_| rcgen::KeyPair::generate().unwrap());
    let pems = keys.each_ref().map(rcgen::KeyPair::public_key_pem);
    let file = format!("# old\n{}{}", pems[0].trim_end(), pems[1]);
    let found = public_keys(file.as_bytes()).unwrap();
    let lines: Vec<usize> = found.iter().map(|(line, _)| *line).collect();
    assert_eq!(lines, [2, 1 + pems[0].lines().count()]);
    for ((_, found), key) in found.iter().zip(&keys) {
        let found = rustls_pki_types::SubjectPublicKeyInfoDer::from_pem_slice(found.as_bytes()).unwrap();
        assert_eq!(found.as_ref(), rcgen::PublicKeyData::subject_public_key_info(key));
    }
    let problem = public_keys(keys[0].serialize_pem().as_bytes()).unwrap_err().to_string();
    assert!(problem.contains("`PRIVATE KEY` is no public key"), "{problem}");
}
