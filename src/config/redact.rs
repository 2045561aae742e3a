//! Removes credentials from addresses and URLs before they appear in an error.

/// The error for a URL that is given as a server address.
pub const NOT_A_URL: &str = "expected host:port, not a URL; log in with --user and --password-file";

/// Masks the credentials of one address, with or without a scheme.
pub fn address(text: &str) -> String {
    let has_scheme = text.split('@').next().is_some_and(|start| start.contains("://"));
    if has_scheme { message(text) } else { mask(text) }
}

/// Masks the credentials of URLs within a message.
pub fn message(text: &str) -> String {
    text.split_once("://").map_or_else(|| text.to_owned(), |(scheme, rest)| format!("{scheme}://{}", mask(rest)))
}

/// Users rarely percent-encode passwords, so any character can be part of one. This masks too much when in doubt.
fn mask(text: &str) -> String {
    let query = text.find("password=");
    let host = text.rfind('@');
    match (host, query) {
        (None, None) => text.to_owned(),
        (Some(host), None) => format!("***{}", &text[host..]),
        (None, Some(query)) => format!("{}password=***", &text[..query]),
        (Some(_), Some(_)) => "***".to_owned(),
    }
}
