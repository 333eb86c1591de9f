use proptest::{collection::vec, prelude::*, sample::select};
use serde_json::Value;

use super::{spelling::decode, *};

fn vectors() -> Value {
    serde_json::from_str(include_str!("../../../../api/vectors/requests.json")).unwrap()
}

fn parse<T: FromStr<Err: fmt::Debug>>(text: &Value) -> T {
    text.as_str().unwrap().parse().unwrap()
}

fn key_of(sources: &str, target: &str, headers: &HeaderMap) -> Result<Option<Vec<u8>>, String> {
    key_with_body(sources, target, headers, "")
}

fn key_with_body(sources: &str, target: &str, headers: &HeaderMap, body: &str) -> Result<Option<Vec<u8>>, String> {
    let sources = Vec::from_iter(sources.split(' ').map(|source| source.parse().unwrap()));
    let mut message = Message {
        target: &target.parse().unwrap(),
        headers,
        body: None,
    };
    if needs_body(&sources, message) {
        message.body = Some(body.as_bytes());
    }
    find(&sources, message)
}

#[test]
fn requests_have_the_keys_of_the_shared_vectors() {
    for case in vectors()["cases"].as_array().unwrap() {
        let pairs = case["headers"].as_array().into_iter().flatten();
        let value = |text: &Value| text.as_str().unwrap().as_bytes().try_into().unwrap();
        let headers: HeaderMap = pairs.map(|pair| (parse(&pair[0]), value(&pair[1]))).collect();
        let key = match case["hex"].as_str() {
            Some(hex) => (0..hex.len())
                .step_by(2)
                .map(|at| u8::from_str_radix(&hex[at..at + 2], 16).ok())
                .collect(),
            None => case["key"].as_str().map(Vec::from),
        };

        let sources = case["source"].as_str().unwrap();
        let body = case["body"].as_str().unwrap_or_default();
        let found = key_with_body(sources, case["target"].as_str().unwrap(), &headers, body);
        assert_eq!(found.ok(), case["refused"].is_null().then_some(key), "{case}");
    }
}

#[test]
fn invalid_sources_and_huge_keys_are_refused() {
    let vectors = vectors();
    for source in vectors["invalidSources"].as_array().unwrap() {
        assert!(source.as_str().unwrap().parse::<KeySource>().is_err(), "{source}");
    }
    assert_eq!(vectors["keyBytesMax"], KEY_BYTES_MAX);
    for length in [KEY_BYTES_MAX, KEY_BYTES_MAX + 1] {
        let found = key_of("path:1", &format!("/{}", "%61".repeat(length)), &HeaderMap::new());
        assert_eq!(found.is_ok(), length == KEY_BYTES_MAX);
    }
}

#[test]
fn body_may_have_64_kib_and_any_depth() {
    let nested = format!(r#"{{"x": {}{}, "id": "a"}}"#, "[".repeat(30_000), "]".repeat(30_000));
    for (length, is_accepted) in [(65_536, true), (65_537, false)] {
        let body = format!("{nested}{}", " ".repeat(length - nested.len()));
        assert_eq!(
            key_with_body("json:/id", "/", &HeaderMap::new(), &body).is_ok(),
            is_accepted
        );
    }
}

#[test]
fn parameter_that_servers_never_reach_must_not_hide_another_key() {
    for (others, is_accepted) in [(999, true), (1_000, false)] {
        let target = format!("/b?{}id=a", "x=1&".repeat(others));
        assert!(key_of("query:id", &target, &HeaderMap::new()).is_ok());
        assert_eq!(
            key_of("query:id path:1", &target, &HeaderMap::new()).is_ok(),
            is_accepted
        );
    }
}

#[test]
fn paths_that_only_resemble_a_prefix_are_not_below_it() {
    for path in [
        "/",
        "/meshes/stop",
        "/docs/mesh/stop",
        "/docs/mesh;v=1",
        "/docs//mesh",
        "/a%2Fb/mesh",
        "/a/../b",
    ] {
        assert!(!prefix::may_be_below("/mesh/", path, &HeaderMap::new()), "{path}");
    }
}

fn decoded(text: &str) -> String {
    String::from_utf8_lossy(&decode(text.as_bytes())).into_owned()
}

fn up_to<'a>(text: &'a str, ends: &[char]) -> &'a str {
    text.split(ends).next().unwrap()
}

/// The steps by which a server turns a path into segments. Each real server takes some of them.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Step {
    /// Node's `URL`.
    TurnBackslashes,
    /// Tomcat, Jetty, Undertow and Spring.
    CutParameters,
    /// Jetty.
    DecodeUnicode,
    /// nginx, PHP, WSGI and ASGI.
    DecodeFirst,
    MergeSlashes,
    ResolveDots,
}

fn server_steps() -> impl Strategy<Value = Vec<Step>> {
    use Step::{CutParameters, DecodeFirst, DecodeUnicode, MergeSlashes, ResolveDots, TurnBackslashes};
    let steps = vec![
        TurnBackslashes,
        CutParameters,
        DecodeUnicode,
        DecodeFirst,
        MergeSlashes,
        ResolveDots,
    ];
    proptest::sample::subsequence(steps, 0..=6)
}

fn segments_at_server(path: &str, steps: &[Step]) -> Vec<String> {
    let mut path = path.to_owned();
    if steps.contains(&Step::TurnBackslashes) {
        path = path.replace('\\', "/");
    }
    if steps.contains(&Step::CutParameters) {
        path = Vec::from_iter(path.split('/').map(|segment| up_to(segment, &[';']))).join("/");
    }
    if steps.contains(&Step::DecodeUnicode) {
        path = path.replace("%u00", "%");
    }

    let all = if steps.contains(&Step::DecodeFirst) {
        Vec::from_iter(decoded(&path).split('/').skip(1).map(str::to_owned))
    } else {
        Vec::from_iter(path.split('/').skip(1).map(decoded))
    };

    let mut segments = Vec::new();
    for segment in all {
        match segment.as_str() {
            "" if steps.contains(&Step::MergeSlashes) => {}
            "." if steps.contains(&Step::ResolveDots) => {}
            ".." if steps.contains(&Step::ResolveDots) => drop(segments.pop()),
            _ => segments.push(segment),
        }
    }
    segments
}

/// The ways in which servers read a name: exactly, and as ASP.NET, PHP and Express do.
const NAME_READINGS: [fn(&str) -> String; 4] = [
    str::to_owned,
    str::to_ascii_lowercase,
    |name| {
        let name = up_to(name.trim_start(), &['\0']);
        let base = if name.contains(']') { up_to(name, &['[']) } else { name };
        base.replace([' ', '.', '['], "_")
    },
    |name| {
        let base = up_to(name.trim_start_matches(['[', ']']), &['[', ']']);
        if name.contains(']') { base } else { name }.to_owned()
    },
];

/// Returns the values that a server has for `a_b`. If it takes only the first or the last, that is among them.
fn values_at_server<'a>(pairs: impl Iterator<Item = &'a str>, read_name: fn(&str) -> String) -> Vec<String> {
    let pairs = pairs.filter_map(|pair| pair.split_once('='));
    let named = pairs.filter(|(name, _)| read_name(&decoded(name)) == "a_b");
    named
        .map(|(_, value)| decoded(value))
        .filter(|value| !value.is_empty())
        .collect()
}

fn text_of(pieces: &'static [&'static str]) -> impl Strategy<Value = String> {
    vec(select(pieces), 0..7).prop_map(|pieces| pieces.concat())
}

fn accepted(source: &str, target: &str, headers: &HeaderMap) -> Option<Vec<String>> {
    let key = key_of(source, target, headers).ok()?;
    Some(Vec::from_iter(key.map(|key| String::from_utf8(key).unwrap())))
}

const PATH_PIECES: &[&str] = &[
    "/", "/", "/a", "/b", "a", ".", "..", "/..", "%2e", ";", "%3B", "\\", "%5C", "%2F", "%u002e", "%u002f", "%25",
];
const HOOK_PIECES: &[&str] = &[
    "/", "/a", "/b", "a", "B", "%61", "%u0062", "/.", "/..", "%2e", ";", ";x", "\\", "%5C", "%2F", "/x",
];
const QUERY_PIECES: &[&str] = &[
    "a_b=1", "a_b", "A_B", "a.b", "a+b", "a[b", "a%5Fb", "=2", "=2", "&", "&", ";", "x", "[", "]", "[]", "+", "%00",
];
const COOKIE_PIECES: &[&str] = &[
    "a_b=1", "a_b", "A_B", "a.b", "a%5Fb", "=2", "x=3", "; ", ";", ",", " ", "[]",
];

proptest! {
    #![proptest_config(ProptestConfig::with_cases(20_000))]

    #[test]
    fn servers_read_the_agents_key_from_an_accepted_path(rest in text_of(PATH_PIECES), steps in server_steps()) {
        let path = format!("/{rest}");
        let segments = segments_at_server(&path, &steps);
        for number in 1..=3 {
            if let Some(key) = accepted(&format!("path:{number}"), &path, &HeaderMap::new()) {
                let at_server = segments.get(number - 1).filter(|segment| !segment.is_empty());
                prop_assert_eq!(key.first(), at_server);
            }
        }
    }

    #[test]
    fn no_server_reads_another_path_as_one_below_a_prefix(rest in text_of(HOOK_PIECES), steps in server_steps()) {
        let path = format!("/{rest}");
        let at_server = segments_at_server(&path, &steps).join("/").to_ascii_lowercase();
        for prefix in ["/a", "/a/b"] {
            if format!("/{at_server}/").starts_with(&format!("{prefix}/")) {
                prop_assert!(prefix::may_be_below(prefix, &path, &HeaderMap::new()), "{prefix}");
            }
        }
    }

    #[test]
    fn path_that_cannot_climb_stays_below_its_prefix(rest in text_of(PATH_PIECES), steps in server_steps()) {
        let path = format!("/pages/{rest}");
        if !spelling::may_climb(&path) {
            prop_assert_eq!(segments_at_server(&path, &steps).first().cloned(), Some("pages".to_owned()));
        }
    }

    #[test]
    fn servers_read_the_agents_key_from_an_accepted_query(query in text_of(QUERY_PIECES)) {
        if let Some(key) = accepted("query:a_b", &format!("/?{query}"), &HeaderMap::new()) {
            let query = query.replace('+', " ");
            for separators in [&['&'][..], &['&', ';']] {
                for read_name in NAME_READINGS {
                    prop_assert_eq!(&key, &values_at_server(query.split(separators), read_name));
                }
            }
        }
    }

    #[test]
    fn servers_read_the_agents_key_from_accepted_cookies(list in text_of(COOKIE_PIECES)) {
        let headers = HeaderMap::from_iter([(http::header::COOKIE, list.parse().unwrap())]);
        if let Some(key) = accepted("cookie:a_b", "/", &headers) {
            // A server that ends cookies at commas cuts a key such as `a,b`, which is too ordinary to be refused.
            let has_comma = key.iter().any(|key| key.contains(','));
            for separators in [&[';'][..], &[';', ' '], if has_comma { &[';'] } else { &[';', ','] }] {
                // PHP ends a cookie only at `;`.
                let readings = if separators.len() == 1 { &NAME_READINGS[..] } else { &NAME_READINGS[..2] };
                for &read_name in readings {
                    let values = values_at_server(list.split(separators).map(str::trim), read_name);
                    prop_assert!(values.is_empty() || values == key, "{values:?} instead of {key:?}");
                }
            }
        }
    }

    #[test]
    fn key_that_is_percent_encoded_passes_in_every_place(key in "[^/]{1,12}") {
        prop_assume!(key != "." && !key.contains(".."));
        let encoded = percent_encoding::utf8_percent_encode(&key, percent_encoding::NON_ALPHANUMERIC);
        let target = format!("/t/{encoded}/a;b%2Fc?x=1;y&id={encoded}");
        let headers = HeaderMap::from_iter([
            (http::header::COOKIE, format!("x={{\"a\": 1}}; id={encoded}").parse().unwrap()),
            (HeaderName::from_static("id"), encoded.to_string().parse().unwrap()),
        ]);

        for source in ["path:2", "query:id", "cookie:id", "header:id"] {
            prop_assert_eq!(accepted(source, &target, &headers), Some(vec![key.clone()]));
        }
    }
}
