//! `sasl.kerberos.principal.to.local.rules`: which user a Kerberos principal is.
//!
//! A rule is `DEFAULT` or `RULE:[COUNT:FORMAT](MATCH)s/FROM/TO/g/L`, where all after the brackets is optional. The
//! first one that applies decides.

use std::sync::LazyLock;

use regex::Regex;

static RULE: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"^RULE:\[(\d+):([^\]]*)\](?:\(([^)]*)\))?(?:s/([^/]*)/([^/]*)/(g)?)?/?([LU])?$")
        .expect("the pattern is valid")
});

#[derive(Clone, Debug)]
pub struct Rules(Vec<Rule>);

#[derive(Clone, Debug)]
enum Rule {
    /// The first component of a principal of the default realm.
    Default,
    Rewrite {
        components: usize,
        format: String,
        condition: Option<Regex>,
        /// What is replaced, by what, and how often; 0 stands for each time.
        substitution: Option<(Regex, String, usize)>,
        case: Option<fn(&str) -> String>,
    },
}

impl Rules {
    pub fn parse(list: &str) -> Result<Rules, String> {
        let texts = list.split(',').map(str::trim).filter(|text| !text.is_empty());
        let rule = |text| Rule::parse(text).ok_or_else(|| format!("{text:?} is not a valid rule"));
        texts.map(rule).collect::<Result<_, _>>().map(Rules)
    }

    /// `None` if no rule applies.
    pub fn user(&self, principal: &str, default_realm: &str) -> Option<String> {
        let (name, realm) = principal.split_once('@')?;
        let parts: Vec<&str> = [realm].into_iter().chain(name.split('/')).collect();
        if parts.len() > 3 || realm.contains(['@', '/']) {
            return None;
        }
        let user = self.0.iter().find_map(|rule| rule.apply(&parts, default_realm))?;
        (!user.is_empty() && !user.contains(['/', '@'])).then_some(user)
    }
}

impl Rule {
    fn parse(text: &str) -> Option<Rule> {
        if text == "DEFAULT" {
            return Some(Rule::Default);
        }
        let found = RULE.captures(text)?;
        let part = |at| found.get(at).map(|it| it.as_str());
        let condition = part(3).map(|it| Regex::new(&format!("^(?:{it})$"))).transpose().ok()?;
        let from = part(4).map(Regex::new).transpose().ok()?;
        let to = replacement(part(5).unwrap_or_default());
        let case: Option<fn(&str) -> String> = match part(7) {
            Some("L") => Some(str::to_lowercase),
            Some(_) => Some(str::to_uppercase),
            None => None,
        };
        Some(Rule::Rewrite {
            components: part(1)?.parse().ok()?,
            format: part(2)?.to_owned(),
            condition,
            substitution: from.map(|from| (from, to, usize::from(part(6).is_none()))),
            case,
        })
    }

    /// `parts` are the realm and the components.
    fn apply(&self, parts: &[&str], default_realm: &str) -> Option<String> {
        let Rule::Rewrite { components, format, condition, substitution, case } = self else {
            return (parts[0] == default_realm).then(|| parts[1].to_owned());
        };
        if parts.len() - 1 != *components {
            return None;
        }
        let mut pieces = format.split('$');
        let mut name = pieces.next()?.to_owned();
        for piece in pieces {
            let (index, rest) = piece.split_at_checked(1)?;
            name.extend([*parts.get(index.parse::<usize>().ok()?)?, rest]);
        }
        if condition.as_ref().is_some_and(|condition| !condition.is_match(&name)) {
            return None;
        }
        if let Some((from, to, limit)) = substitution {
            name = from.replacen(&name, *limit, to).into_owned();
        }
        Some(case.map_or_else(|| name.clone(), |change| change(&name)))
    }
}

/// In Java `$1a` is the first group and an `a`.
fn replacement(java: &str) -> String {
    let (mut ours, mut chars) = (String::new(), java.chars());
    while let Some(c) = chars.next() {
        match c {
            '$' => ours.push_str(&format!("${{{}}}", chars.next().unwrap_or('0'))),
            '\\' => ours.push_str(&chars.next().unwrap_or('\\').to_string().replace('$', "$$")),
            _ => ours.push(c),
        }
    }
    ours
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_rule_that_applies_names_the_user() {
        let rules = r"RULE:[1:$1@$0](.*@OTHER)s/@.*///L, RULE:[2:$1-$2](app-.*)s/app-(.)/$1x/g,RULE:[2:$2](db)/U,DEFAULT";
        let rules = Rules::parse(rules).unwrap();
        let user = |principal| rules.user(principal, "OURS");
        assert_eq!(user("Alice@OTHER").as_deref(), Some("alice"));
        assert_eq!(user("app/host@ANY").as_deref(), Some("hxost"));
        assert_eq!(user("x/db@ANY").as_deref(), Some("DB"));
        assert_eq!(user("kafka/host@OURS").as_deref(), Some("kafka"));
        assert_eq!((user("alice@THIRD"), user("a/b/c@OURS"), user("alice")), (None, None, None));
        assert_eq!(Rules::parse("RULE:[1:$1@$0]").unwrap().user("a@OURS", "OURS"), None);
        assert!(Rules::parse("RULE:[x]").is_err() && Rules::parse("default").is_err());
    }
}
