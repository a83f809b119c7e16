//! Parses the address of an object store, and writes it as a URL.
//!
//! Invariant: a folder's name is taken literally, whatever characters it contains. A text that looks like a
//! URL but is not valid is refused. Otherwise, a typing error would create a new, empty store.

use std::{
    fmt::Write as _,
    path::{Path, PathBuf},
};

use super::{StoreError, cloud::Cloud};

/// The location of a store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Address {
    /// A local folder.
    Folder(PathBuf),
    /// A store in the memory of this process.
    Memory { name: String, prefix: String },
    /// A bucket, and the prefix of the store in it.
    Bucket { cloud: Cloud, bucket: String, prefix: String },
}

const FORMS: &str = "write s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX, file:///FOLDER or a folder";

impl Address {
    /// Parses `s3://bucket/prefix` (or `gs://`, `az://`), `file:///folder`, `memory://name/prefix`, or a folder's path.
    pub(super) fn parse(text: &str) -> Result<Self, StoreError> {
        let text = text.trim();
        let wrong = |what: String| Err(StoreError::Settings { what: format!("{what}; {FORMS}") });
        if text.is_empty() {
            return wrong("the object store's address is empty".to_owned());
        }
        let Some((scheme, rest)) = scheme(text) else {
            return Ok(Self::Folder(PathBuf::from(text)));
        };
        let shown = shown(text);
        let Some(rest) = rest.strip_prefix("//") else {
            return wrong(format!(
                "{shown} is not a store's address (for a folder, write `./{text}`)"
            ));
        };
        let (first, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        match scheme.to_ascii_lowercase().as_str() {
            "file" if rest.starts_with('/') => Ok(Self::Folder(unescaped(rest))),
            "file" => wrong(format!("{shown}: a file URL needs three slashes")),
            "memory" => Ok(Self::Memory { name: first.to_owned(), prefix: prefix.to_owned() }),
            other => match Cloud::of_scheme(other) {
                None => wrong(format!("`{other}` is not a supported kind of store")),
                Some(_) if first.is_empty() => wrong(format!("{shown} has no bucket name")),
                Some(_)
                    if !first.chars().all(|c| c.is_ascii_alphanumeric() || ".-_".contains(c)) =>
                {
                    wrong(format!("{shown}: the bucket name is not valid"))
                }
                Some(cloud) => {
                    Ok(Self::Bucket { cloud, bucket: first.to_owned(), prefix: prefix.to_owned() })
                }
            },
        }
    }
}

/// Splits a text that begins like a URL into its scheme and the rest.
fn scheme(text: &str) -> Option<(&str, &str)> {
    let (scheme, rest) = text.split_once(':')?;
    let letters = scheme.chars().all(|c| c.is_ascii_alphanumeric() || "+.-".contains(c));
    (letters && scheme.starts_with(|c: char| c.is_ascii_alphabetic())).then_some((scheme, rest))
}

/// Quotes the text for an error. A text with an `@` is not shown, because it may contain a password.
fn shown(text: &str) -> String {
    if text.contains('@') { "this".to_owned() } else { format!("`{text}`") }
}

/// The URL of a folder. Characters with a special meaning in URLs are escaped.
pub(super) fn file_url(folder: &Path) -> String {
    let mut url = "file://".to_owned();
    for &byte in folder.as_os_str().as_encoded_bytes() {
        if byte.is_ascii_alphanumeric() || b"/-_.~".contains(&byte) {
            url.push(byte.into());
        } else {
            let _ = write!(url, "%{byte:02X}");
        }
    }
    url
}

/// The path in a file URL. The characters `#` and `?` are part of the path, and so is a `%` that begins no
/// escape. These URLs have no fragment or query, and people write them by hand.
fn unescaped(path: &str) -> PathBuf {
    let bytes: Vec<u8> = percent_encoding::percent_decode_str(path).collect();
    #[cfg(unix)]
    {
        use std::os::unix::ffi::OsStringExt as _;
        PathBuf::from(std::ffi::OsString::from_vec(bytes))
    }
    #[cfg(not(unix))]
    PathBuf::from(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_folder_name_names_that_folder() {
        for name in ["plain", "a#1", "b%20c", "d?e", "f g", "h%", "ü", "100%25", "a:b/c", "-", "~"]
        {
            let folder = Path::new("/x").join(name).join("store");
            let read = Address::parse(&file_url(&folder)).expect("an address");
            assert_eq!(read, Address::Folder(folder.clone()), "{}", file_url(&folder));
            let plain = Address::parse(&folder.display().to_string()).expect("an address");
            assert_eq!(plain, Address::Folder(folder));
        }
        let written = Address::parse("file:///x/a#1?2 3%20").expect("an address");
        assert_eq!(written, Address::Folder("/x/a#1?2 3 ".into()));
        assert_eq!(Address::parse("./s3:/x").expect("one"), Address::Folder("./s3:/x".into()));
    }

    #[test]
    fn what_looks_like_a_url_and_is_none_is_refused() {
        for text in [
            "s3:/bucket/x",
            "s3:bucket",
            "s3://",
            "s3:///x",
            "s3://my bucket/x",
            "file:/x",
            "file://x",
            "http://127.0.0.1:9000/bucket",
            "gcs://bucket",
            "gs://",
            "az://container@account/x",
            "localhost:9000",
            "",
            " ",
        ] {
            let error = Address::parse(text).expect_err(text).to_string();
            assert!(error.ends_with(FORMS), "{text}: {error}");
        }
        for (scheme, cloud) in [("S3", Cloud::S3), ("gs", Cloud::Google), ("az", Cloud::Azure)] {
            let (bucket, prefix) = ("Bucket".to_owned(), "x/y".to_owned());
            let read = Address::parse(&format!(" {scheme}://Bucket/x/y\n")).expect("one");
            assert_eq!(read, Address::Bucket { cloud, bucket, prefix });
        }
    }
}
