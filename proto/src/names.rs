//! Names by which a caller controls a request or a program: headers, gRPC metadata and environment variables.
//!
//! An unknown name is ignored, so that newer clients work with older nodes. A misspelt name must be rejected: ignoring
//! `Mesh-DryRun` would apply a request intended as a dry run. [`is_near_miss`] distinguishes the two.

use std::sync::LazyLock;

/// A recognized name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Name {
    /// The name as documentation writes it.
    pub text: &'static str,
    /// Common wrong names for it. They and their misspellings are rejected like misspellings of `text`.
    pub wrong_names: &'static [&'static str],
}

const fn name(text: &'static str) -> Name {
    Name { text, wrong_names: &[] }
}

/// Request headers, which are also the gRPC metadata keys.
///
/// A name without the prefix `Mesh-` is listed only if other software does not use it. Proxies and frameworks add
/// `X-Request-Id`, `X-CSRF-Token` and `Forwarded` on their own.
pub const HEADERS: &[Name] = &[
    Name {
        text: "Mesh-Dry-Run",
        wrong_names: &["Dry-Run", "Mesh-Dry"],
    },
    Name {
        text: "Idempotency-Key",
        wrong_names: &[
            "Mesh-Idempotency-Key",
            "Mesh-Idempotency",
            "Idempotency",
            "Idempotent-Key",
        ],
    },
    Name {
        text: "If-Match",
        wrong_names: &["Mesh-If-Match"],
    },
    Name {
        text: "If-None-Match",
        wrong_names: &["Mesh-If-None-Match"],
    },
    Name {
        text: "Last-Event-ID",
        wrong_names: &["Mesh-Last-Event-ID"],
    },
    name("Mesh-Reason"),
    name("Mesh-Ticket"),
    name("Mesh-Consistency"),
    name("Mesh-Route"),
    name("Mesh-Routing"),
    name("Mesh-Root-Timeline"),
    name("Mesh-Timeout"),
    name("Mesh-Request-Id"),
    name("Mesh-CSRF-Token"),
    name("Mesh-Transport-Downgrade"),
    name("Mesh-Forwarded"),
];

/// Response headers. Clients and proxies may send them back, without effect.
pub const RESPONSE_HEADERS: &[&str] = &[
    "Mesh-Approval-Needed",
    "Mesh-Code",
    "Mesh-Epoch",
    "Mesh-Leader",
    "Mesh-Lease-Ms",
    "Mesh-Nodes-Bin",
    "Mesh-Preview-Bin",
    "Mesh-Replayed",
    "Mesh-Revision",
    "Mesh-Routing-Bin",
    "Mesh-Spread-Ms",
    "Mesh-Staleness-Ms",
    "Mesh-Stream",
];

/// Request header: the version of the [`Routing`](crate::v1::Routing) that the client has, or 0.
pub const ROUTING: &str = "mesh-routing";
/// Request header: the `root` of the client's [`Routing`](crate::v1::Routing). A mesh with another root refuses the request.
pub const ROOT_TIMELINE: &str = "mesh-root-timeline";
/// Response header: the encoded [`Routing`](crate::v1::Routing), if the client's version differs.
pub const ROUTING_BIN: &str = "mesh-routing-bin";
/// Response header: the encoded [`NodeEndpoints`](crate::v1::NodeEndpoints).
pub const NODES_BIN: &str = "mesh-nodes-bin";
/// Response header of a node with many connections: the time over which peers and routers spread their retries.
pub const SPREAD_MS: &str = "mesh-spread-ms";
/// Response header of a heartbeat: the peer may send further ones over a stream on this connection.
pub const STREAM: &str = "mesh-stream";
/// Response header of a mutation: the time from the request's arrival to the end of the cluster's lease.
pub const LEASE_MS: &str = "mesh-lease-ms";
/// Response header of a local read on a cluster that is not active: the maximum age of the data.
pub const STALENESS_MS: &str = "mesh-staleness-ms";

/// Environment variables of `mesh` and of the SDK.
pub const CLIENT_VARIABLES: &[Name] = &[
    name("MESH_CONTEXT"),
    name("MESH_ENDPOINTS"),
    Name {
        text: "MESH_CA",
        wrong_names: &["MESH_CA_FILE", "MESH_CA_CERT"],
    },
    name("MESH_TOKEN"),
    name("MESH_TOKEN_FILE"),
    Name {
        text: "MESH_CERT",
        wrong_names: &["MESH_CERT_FILE"],
    },
    Name {
        text: "MESH_KEY",
        wrong_names: &["MESH_KEY_FILE"],
    },
    name("MESH_TIMEOUT"),
    name("MESH_TRANSPORT"),
    name("MESH_OUTPUT"),
    Name {
        text: "MESH_OTLP_ENDPOINT",
        wrong_names: &["MESH_OTEL_ENDPOINT"],
    },
];

/// Returns the intended header for a misspelt one. Returns `None` if the header is known or resembles no known one.
#[must_use]
pub fn suggest_header(input: &str) -> Option<&'static str> {
    static SPELLINGS: LazyLock<Vec<(Spelling, &str)>> = LazyLock::new(|| spellings(HEADERS));
    let known = HEADERS
        .iter()
        .map(|known| known.text)
        .chain(RESPONSE_HEADERS.iter().copied());
    let is_known = known.into_iter().any(|known| known.eq_ignore_ascii_case(input));
    if is_known { None } else { suggest(input, &SPELLINGS) }
}

/// Returns the intended `mesh` variable for a misspelt one. Returns `None` if the variable is known or resembles no
/// known one.
#[must_use]
pub fn suggest_client_variable(input: &str) -> Option<&'static str> {
    static SPELLINGS: LazyLock<Vec<(Spelling, &str)>> = LazyLock::new(|| spellings(CLIENT_VARIABLES));
    let is_known = CLIENT_VARIABLES.iter().any(|known| known.text == input);
    if is_known { None } else { suggest(input, &SPELLINGS) }
}

/// Returns true if `input` is a likely misspelling of `name`. That covers letter case, dashes and underscores, an `X-`
/// prefix, `Meshkit` for `Mesh`, a plural, a doubled word, and one typo.
#[must_use]
pub fn is_near_miss(input: &str, name: &str) -> bool {
    input != name && Spelling::of(name).is_near(&Spelling::of(input))
}

/// Returns the entry of `names` that `input` is a misspelling of, such as a field of a message.
pub fn suggest_among<'a>(input: &str, names: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let input = Spelling::of(input);
    names.into_iter().find(|name| Spelling::of(name).is_near(&input))
}

fn spellings(known: &[Name]) -> Vec<(Spelling, &'static str)> {
    let all = known.iter().flat_map(|known| {
        std::iter::once(&known.text)
            .chain(known.wrong_names)
            .map(|text| (*text, known.text))
    });
    all.map(|(text, meant)| (Spelling::of(text), meant)).collect()
}

fn suggest(input: &str, known: &[(Spelling, &'static str)]) -> Option<&'static str> {
    let input = Spelling::of(input);
    // A match that differs only in dashes and case is preferred to one that differs in a letter.
    let same = known.iter().find(|(name, _)| name.is_same(&input));
    let found = same.or_else(|| known.iter().find(|(name, _)| name.is_near(&input)));
    found.map(|(_, meant)| *meant)
}

/// A name normalized for fuzzy comparison.
struct Spelling {
    /// True if the name starts with `mesh` or `meshkit`.
    has_mesh_prefix: bool,
    /// The rest in lower case, without separators and doubled words.
    rest: Vec<u8>,
    /// True if the rest has several words. A single word is often one letter away from another: `reason` and `season`,
    /// `context` and `content`.
    is_compound: bool,
}

impl Spelling {
    fn of(name: &str) -> Self {
        let bare = match name.as_bytes() {
            [b'x' | b'X', b'-' | b'_', ..] => &name[2..],
            _ => name,
        };
        let mut letters: Vec<u8> = Vec::with_capacity(bare.len());
        let mut before = 0..0;
        let mut ends = Vec::new();
        let words = bare.as_bytes().split(|letter| !letter.is_ascii_alphanumeric());
        for word in words.filter(|word| !word.is_empty()) {
            let begin = letters.len();
            letters.extend(word.iter().map(u8::to_ascii_lowercase));
            if letters[begin..] == letters[before.clone()] {
                letters.truncate(begin);
            } else {
                before = begin..letters.len();
                ends.push(letters.len());
            }
        }
        let ours = [&b"meshkit"[..], b"mesh"]
            .into_iter()
            .find(|ours| letters.starts_with(ours));
        let ours_bytes = ours.map_or(0, <[u8]>::len);
        letters.drain(..ours_bytes);
        Self {
            has_mesh_prefix: ours.is_some(),
            rest: letters,
            is_compound: ends.iter().filter(|end| **end > ours_bytes).count() > 1,
        }
    }

    fn is_same(&self, input: &Self) -> bool {
        self.has_mesh_prefix == input.has_mesh_prefix && self.rest == input.rest
    }

    /// Short names get a stricter test, because more unrelated names are one letter away from them.
    fn is_near(&self, input: &Self) -> bool {
        let (name, input_rest) = (&*self.rest, &*input.rest);
        let near = || match name.len() {
            0..=3 => input_rest.strip_prefix(name) == Some(b"s"),
            4 => name.len() != input_rest.len() && is_typo(name, input_rest, self.is_compound),
            _ => is_typo(name, input_rest, self.is_compound),
        };
        self.is_same(input) || (self.has_mesh_prefix == input.has_mesh_prefix && near())
    }
}

/// Returns true if one letter is missing, doubled, or swapped with the next, or there is an `s` at the end. In a name of
/// several words any one letter may be wrong or added. Digits make another name: `MESH_TOKEN_2`.
fn is_typo(name: &[u8], input: &[u8], is_compound: bool) -> bool {
    let begin = name.iter().zip(input).take_while(|(name, input)| name == input).count();
    let before = begin.checked_sub(1).map(|last| &name[last]);
    let is_letter = |byte: &u8| is_compound && byte.is_ascii_alphabetic();
    match (&name[begin..], &input[begin..]) {
        ([_, name @ ..], input) if name == input => true,
        (name, [added, input @ ..]) if name == input => {
            let is_doubled = before == Some(added);
            is_doubled || (name.is_empty() && *added == b's') || is_letter(added)
        }
        ([a, b, name @ ..], [c, d, input @ ..]) if (a, b) == (d, c) => name == input,
        ([_, name @ ..], [wrong, input @ ..]) => is_letter(wrong) && name == input,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Generates every misspelling of a name that the rules cover. The prefix gets no typos.
    fn misspellings(name: &str) -> Vec<String> {
        let separator = if name.contains('_') { '_' } else { '-' };
        let other = if separator == '_' { "-" } else { "_" };
        let text = |separator: char| separator.to_string();
        let mut all = vec![
            name.replace(separator, ""),
            name.replace(separator, other),
            name.replace(separator, &text(separator).repeat(2)),
            format!("X{separator}{name}"),
            format!("{name}s"),
        ];
        for word in name.split(separator) {
            all.push(name.replacen(word, &format!("{word}{separator}{word}"), 1));
        }
        let prefix = ["Mesh-", "MESH_"].into_iter().find(|prefix| name.starts_with(prefix));
        let begin = prefix.map_or(0, str::len);
        let letters = name[begin..].chars().filter(|letter| *letter != separator).count();
        let is_compound = name[begin..].contains(separator);
        if prefix.is_some() {
            all.push(
                name.replacen(['h', 'H'], &format!("hkit{separator}"), 1)
                    .replace("--", "-")
                    .replace("__", "_"),
            );
        }
        if letters < 5 {
            return all;
        }
        for at in begin..name.len() {
            let (before, rest) = name.split_at(at);
            if rest.starts_with(separator) {
                continue;
            }
            all.push(format!("{before}{}", &rest[1..]));
            all.push(format!("{before}{}{rest}", &rest[..1]));
            if is_compound {
                all.push(format!("{before}q{}", &rest[1..]));
            }
            if rest.len() > 1 && !rest[1..].starts_with(separator) {
                all.push(format!("{before}{}{}{}", &rest[1..2], &rest[..1], &rest[2..]));
            }
        }
        all
    }

    #[test]
    fn misspelt_names_resolve_to_the_intended_name() {
        for known in HEADERS {
            for input in misspellings(known.text) {
                let is_other = input.eq_ignore_ascii_case(known.text);
                assert_eq!(suggest_header(&input), (!is_other).then_some(known.text), "{input}");
                assert_eq!(suggest_header(&input.to_lowercase()), suggest_header(&input), "{input}");
            }
        }
        for known in CLIENT_VARIABLES {
            for input in misspellings(known.text).into_iter().chain([known.text.to_lowercase()]) {
                assert_eq!(
                    suggest_client_variable(&input),
                    (input != known.text).then_some(known.text),
                    "{input}"
                );
            }
        }
        for (input, meant) in [
            ("mesh-dryrun", "Mesh-Dry-Run"),
            ("dry-run", "Mesh-Dry-Run"),
            ("x-mesh-dry-run", "Mesh-Dry-Run"),
            ("x-dry-run", "Mesh-Dry-Run"),
            ("mesh-if-match", "If-Match"),
            ("ifmatch", "If-Match"),
            ("idempotency_key", "Idempotency-Key"),
            ("idempotence-key", "Idempotency-Key"),
            ("x-idempotency-key", "Idempotency-Key"),
            ("idempotencykey", "Idempotency-Key"),
            ("lasteventid", "Last-Event-ID"),
        ] {
            assert_eq!(suggest_header(input), Some(meant), "{input}");
        }
        for (input, meant) in [
            ("MESH_ENDPOINT", "MESH_ENDPOINTS"),
            ("MESHKIT_ENDPOINTS", "MESH_ENDPOINTS"),
            ("MESH_TOKENFILE", "MESH_TOKEN_FILE"),
            ("MESH_CAFILE", "MESH_CA"),
            ("MESH_KEYS", "MESH_KEY"),
        ] {
            assert_eq!(suggest_client_variable(input), Some(meant), "{input}");
        }
    }

    #[test]
    fn no_known_name_is_a_near_miss_of_another() {
        let names = |known: &Name| -> Vec<&'static str> {
            std::iter::once(known.text)
                .chain(known.wrong_names.iter().copied())
                .collect()
        };
        for all in [HEADERS, CLIENT_VARIABLES] {
            for known in all {
                let others = all.iter().filter(|other| other.text != known.text).flat_map(names);
                for other in others.chain(RESPONSE_HEADERS.iter().copied()) {
                    for name in names(known) {
                        assert!(
                            !is_near_miss(other, name) && !is_near_miss(name, other),
                            "{other} and {name}"
                        );
                    }
                }
            }
        }
        for known in RESPONSE_HEADERS {
            assert_eq!(suggest_header(known), None);
        }
    }

    /// Later releases may add names, and clients, browsers and proxies send many of their own.
    #[test]
    fn third_party_and_future_names_are_not_misspellings() {
        let headers = "accept accept-charset accept-encoding accept-language access-control-request-headers \
            access-control-request-method authorization baggage cache-control cdn-loop cf-connecting-ip cf-ipcountry cf-ray \
            cf-visitor client-ip connection content-encoding content-length content-type cookie correlation-id date depth dnt \
            etag expect fly-client-ip forwarded from grpc-accept-encoding grpc-encoding grpc-previous-rpc-attempts grpc-status \
            grpc-tags-bin grpc-timeout grpc-trace-bin host http2-settings if-modified-since if-range if-schedule-tag-match \
            if-unmodified-since keep-alive l5d-client-id l5d-dst-canonical last-modified max-forwards origin overwrite pragma \
            prefer priority proxy-authorization purpose range referer request-context request-id save-data sec-ch-ua \
            sec-ch-ua-mobile sec-ch-ua-platform sec-fetch-dest sec-fetch-mode sec-fetch-site sec-fetch-user sec-gpc te timeout \
            trace-id traceparent tracestate trailer transfer-encoding true-client-ip uber-trace-id upgrade \
            upgrade-insecure-requests user-agent via warning x-amz-cf-id x-amzn-trace-id x-api-key x-b3-sampled x-b3-spanid \
            x-b3-traceid x-client-version x-cloud-trace-context x-correlation-id x-csrf-token x-csrftoken x-datadog-trace-id \
            x-envoy-attempt-count x-envoy-decorator-operation x-envoy-expected-rq-timeout-ms x-envoy-external-address \
            x-envoy-original-path x-envoy-peer-metadata x-forwarded-client-cert x-forwarded-for x-forwarded-host \
            x-forwarded-port x-forwarded-prefix x-forwarded-proto x-forwarded-server x-goog-api-client x-http-method-override \
            x-kuma-tags x-ot-span-context x-original-uri x-original-url x-real-ip x-request-id x-request-start \
            x-request-timeout x-requested-with x-scheme x-timeout x-trace-id x-xsrf-token";
        let later = "Mesh-Region Mesh-Cluster Mesh-Namespace Mesh-Priority Mesh-Deadline Mesh-Retry-Count Mesh-Trace \
            Mesh-Token Mesh-Session Mesh-Version Mesh-Transport Mesh-Request Mesh-Tenant Mesh-Max-Staleness Mesh-Peer \
            Mesh-Approval Mesh-Confirm Mesh-Feature-Level Mesh-Timeline Mesh-Routing-Key Mesh-Reason-Code Mesh-Timeout-Read \
            Mesh-Wait Mesh-Quorum Mesh-Read-Preference Mesh-Idempotency-Window Mesh-Router Mesh-Routed Mesh-Season Mesh-Ticker \
            Mesh-Route-2";
        for name in headers.split_whitespace().chain(later.split_whitespace()) {
            assert_eq!(suggest_header(name), None, "{name}");
        }
        // Kubernetes gives every container variables that name the services in its namespace.
        let variables = "MESH MESH_PORT MESH_SERVICE_HOST MESH_SERVICE_PORT MESH_SERVICE_PORT_API MESH_PORT_7401_TCP \
            MESH_PORT_7401_TCP_ADDR MESH_PORT_7401_TCP_PORT MESH_PORT_7401_TCP_PROTO MESHKIT_PORT MESHKIT_SERVICE_HOST \
            MESHKIT_API_PORT MESHKIT_NODE_PORT MESH_YES MESH_REGION MESH_CLUSTER MESH_NAMESPACE MESH_PROFILE MESH_COLOR \
            MESH_CONSISTENCY MESH_PAGER MESH_EDITOR MESH_LOG MESH_DEBUG MESH_RETRIES MESH_PASSWORD MESH_CACHE MESH_REASON \
            MESH_TICKET MESH_SOCKET MESH_HOST MESH_USER MESHKIT_CACHE MESHKIT_BIN_DIR MESHKIT_FLEET MESHKIT_TEST_CLOCK \
            MESHKIT_TEST_TIMEOUT MESHKIT_TEST_KEEP MESHKIT_CHOSEN MESHKIT_BLESS MESHKIT_UPDATE_GOLDEN MESHKIT_CHAOS_WITH \
            MESHKIT_MISSING MESHKIT_FUZZ_SEED MESHKIT_CONTRACT_SEED \
            MESH_TOKEN2 MESH_TOKEN_2 MESH_TOKEN_ADMIN MESH_CA2 MESH_CONTEXT_2 MESH_CONTENT MESH_TAKEN MESH_TOKEN_FILE_2 \
            HOME PATH TOKEN CA_FILE KEY TIMEOUT OUTPUT ENDPOINTS";
        for name in variables.split_whitespace() {
            assert_eq!(suggest_client_variable(name), None, "{name}");
        }
    }
}
