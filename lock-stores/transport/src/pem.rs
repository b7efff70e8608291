//! [`Pem`]: reads certificates and private keys, in the forms in which editors and secret stores save them.
//!
//! No error quotes the text, or the message of a parser. That message contains the rejected line, and a key that has
//! lost its line ends is a single line. The rule covers certificates too, because one file may contain both.

use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// What stands on both sides of `BEGIN …` and `END …`.
const DASHES: &str = "-----";
/// The first byte of each certificate and key in DER, the binary form that PEM encodes.
const SEQUENCE: u8 = 0x30;
const DAMAGED: &str = "is damaged between its `BEGIN` and `END` lines";

/// A text that should be PEM. This has no `Debug`, because it may contain a key.
pub struct Pem {
    /// What errors call it, such as "the file ca.pem".
    name: String,
    text: String,
    is_der: bool,
}

impl Pem {
    pub fn new(name: impl Into<String>, content: &[u8]) -> Self {
        let is_der = content.starts_with(&[SEQUENCE]) && str::from_utf8(content).is_err();
        Self { name: name.into(), text: repair(content), is_der }
    }

    /// Returns the repaired text, for a library that parses it itself. Call `check_syntax` or
    /// [`Self::private_key`] first, so that the library has no line to quote.
    pub fn text(&self) -> &[u8] {
        self.text.as_bytes()
    }

    /// Fails unless all sections can be decoded.
    pub(crate) fn check_syntax(&self) -> Result<(), String> {
        match CertificateDer::pem_slice_iter(self.text()).find_map(Result::err) {
            None => Ok(()),
            Some(pem::Error::MissingSectionEnd { .. }) => {
                Err(self.error("is cut off before its `END` line"))
            }
            Some(_) => Err(self.error(DAMAGED)),
        }
    }

    /// Returns the certificates that can be decoded. One intact certificate is enough, because a bundle of authorities
    /// is still useful if another is damaged.
    pub fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, String> {
        let all: Vec<_> = CertificateDer::pem_slice_iter(self.text()).flatten().collect();
        if all.is_empty() {
            Err(self.explain_missing("certificate"))
        } else if all.iter().any(|der| is_complete(der)) {
            Ok(all)
        } else {
            Err(self.error(DAMAGED))
        }
    }

    /// Returns the first private key.
    pub fn private_key(&self) -> Result<PrivateKeyDer<'static>, String> {
        match PrivateKeyDer::from_pem_slice(self.text()) {
            Ok(key) if is_complete(key.secret_der()) => Ok(key),
            Ok(_) => Err(self.error(DAMAGED)),
            // The word is in the `BEGIN` line, or in a header of OpenSSL's older format.
            Err(_) if self.text.contains("ENCRYPTED") => {
                Err(self.error("is encrypted; remove its passphrase with `openssl pkey`"))
            }
            Err(_) => Err(self.explain_missing("private key")),
        }
    }

    /// Explains why rustls has rejected this key for a client certificate.
    pub fn explain_rejected_key(&self, error: &rustls::Error) -> String {
        self.error(match error {
            rustls::Error::InconsistentKeys(_) => "does not belong to the client certificate",
            _ => "is damaged, or has a kind of key that is not supported",
        })
    }

    /// Returns a message that begins with the name of this text.
    pub fn error(&self, problem: &str) -> String {
        format!("{} {problem}", self.name)
    }

    fn explain_missing(&self, wanted: &str) -> String {
        const DASHES_IN_BASE64: &str = "LS0tLS";
        if let Err(error) = self.check_syntax() {
            error
        } else if self.is_der {
            self.error("is in a binary format, such as DER or PKCS #12; convert it to PEM")
        } else if self.text.trim().is_empty() {
            self.error(&format!("is empty, so it contains no {wanted}"))
        } else if self.text.starts_with(DASHES_IN_BASE64) {
            self.error("is encoded in Base64 as a whole; decode it with `base64 -d`")
        } else {
            let label = wanted.to_uppercase();
            self.error(&format!("contains no {wanted}; expected a line `-----BEGIN {label}-----`"))
        }
    }
}

/// Undoes what editors, shells, JSON and YAML do to PEM. Base64 uses none of the characters that are dropped, so an
/// intact certificate or key keeps its content.
fn repair(content: &[u8]) -> String {
    // PEM is ASCII. So this removes byte order marks, and decodes the UTF-16 that PowerShell writes.
    let ascii = content.iter().filter(|byte| byte.is_ascii() && **byte != 0);
    let text: String = ascii.copied().map(char::from).collect();
    let is_one_line = !text.trim().contains(['\n', '\r']);
    let text = text.replace(r"\n", "\n").replace(r"\r", "\n").replace(['\\', '"', '\''], "");
    // Next to a section that is not indented, an indented one is an example or was disabled, and must not be trusted.
    let keeps_indents =
        text.contains("\n-----END") && text.lines().any(|line| line.starts_with("-----BEGIN"));
    let mut lines = Vec::new();
    for line in text.split(['\n', '\r']).map(if keeps_indents { str::trim_end } else { str::trim })
    {
        // A certificate that was commented out, as by `# -----BEGIN`, must not become trusted again.
        if !line.starts_with(DASHES) && (!is_one_line || line.starts_with('#')) {
            lines.push(line.to_owned());
            continue;
        }
        // Each marker needs a line of its own. The parser skips the spaces between them.
        for part in line.split(DASHES) {
            let is_marker = part.starts_with("BEGIN ") || part.starts_with("END ");
            lines.push(if is_marker { format!("{DASHES}{part}{DASHES}") } else { part.to_owned() });
        }
    }
    lines.join("\n")
}

/// Whether DER is as long as its header says. A text that has lost a line is still valid Base64, and would fail only in
/// the handshake, with an error that seems to blame the server.
fn is_complete(der: &[u8]) -> bool {
    match der {
        [SEQUENCE, 0x82, high, low, rest @ ..] => {
            rest.len() >= usize::from(u16::from_be_bytes([*high, *low]))
        }
        [SEQUENCE, 0x81, length, rest @ ..] | [SEQUENCE, length, rest @ ..] => {
            rest.len() >= usize::from(*length)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: &str = "-----BEGIN CERTIFICATE-----\nMAEA\n-----END CERTIFICATE-----";

    #[test]
    fn reads_a_bundle_without_its_comments() {
        for (bundle, count) in [
            (format!("{ONE}{ONE}"), 2),
            (format!("\u{feff}{ONE}\n\u{feff}{ONE}\n"), 2),
            (format!("# Főtanúsítvány\n------------\n{ONE}\n# {ONE}"), 1),
            (format!("{ONE}\n# {ONE}").replace('\n', r"\n"), 1),
            (format!("{ONE}\n; {}", ONE.replace('\n', "\n; ")), 1),
            (format!("{ONE}\n  {}", ONE.replace('\n', "\n  ")), 1),
        ] {
            let pem = Pem::new("it", bundle.as_bytes());
            assert_eq!(pem.check_syntax(), Ok(()), "{bundle}");
            assert_eq!(pem.certificates().unwrap().len(), count, "{bundle}");
        }
    }

    #[test]
    fn names_the_format_of_an_unusable_key() {
        let encrypted = ONE.replace("CERTIFICATE", "ENCRYPTED PRIVATE KEY");
        let older =
            ONE.replace("CERTIFICATE", "EC PRIVATE KEY").replace("MAEA", "Proc-Type: 4,ENCRYPTED");
        for (content, cause) in [
            (encrypted.as_bytes(), "is encrypted"),
            (older.as_bytes(), "is encrypted"),
            (b"\x30\x81\x87\x02", "binary format"),
            (b"LS0tLS1CRUdJTiBQUklWQVRF", "`base64 -d`"),
            (ONE.as_bytes(), "contains no private key"),
        ] {
            let error = Pem::new("it", content).private_key().unwrap_err();
            assert!(error.contains(cause), "{error}");
        }
    }
}
