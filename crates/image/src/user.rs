//! The user that the programs of an image run as.

/// A user, identified by numeric ids because names are valid only inside the image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    pub uid: u32,
    pub gid: u32,
    /// Supplementary groups.
    pub groups: Vec<u32>,
    pub home: String,
}

/// The settings of an image name a user or a group that the image does not have.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UserError {
    #[error("user '{name}' is not in the image's /etc/passwd")]
    User { name: String },
    #[error("group '{name}' is not in the image's /etc/group")]
    Group { name: String },
}

/// Resolves `USER` or `USER:GROUP`, given as names or numbers, as Docker does; empty for root.
/// `passwd` and `group` are the contents of the image's files.
pub(crate) fn find(name: &str, passwd: &str, group: &str) -> Result<User, UserError> {
    let (user, named_group) = name
        .split_once(':')
        .map_or((name, None), |(user, group)| (user, Some(group)));
    let user = if user.is_empty() { "0" } else { user };
    let number = user.parse::<u32>().ok();

    // NAME:x:UID:GID:…:HOME:SHELL
    let known = lines(passwd).find(|line| match number {
        Some(uid) => field::<u32>(line, 2) == Some(uid),
        None => line.first() == Some(&user),
    });
    let known = known.and_then(|line| {
        Some((
            line.first().copied()?,
            field(&line, 2)?,
            field(&line, 3)?,
            line,
        ))
    });

    let mut found = match (known, number) {
        (Some((name, uid, gid, line)), _) => {
            let is_member = |line: &Vec<&str>| {
                line.get(3)
                    .is_some_and(|members| members.split(',').any(|it| it == name))
            };
            let groups = lines(group)
                .filter(is_member)
                .filter_map(|line| field(&line, 2))
                .collect();
            User {
                uid,
                gid,
                groups,
                home: line.get(5).copied().unwrap_or("/").to_owned(),
            }
        }
        (None, Some(uid)) => User {
            uid,
            gid: 0,
            groups: Vec::new(),
            home: "/".into(),
        },
        (None, None) => return Err(UserError::User { name: user.into() }),
    };

    if let Some(name) = named_group.filter(|group| !group.is_empty()) {
        // NAME:x:GID:MEMBERS
        let named = || {
            lines(group)
                .find(|line| line.first() == Some(&name))
                .and_then(|line| field(&line, 2))
        };
        let gid = name.parse().ok().or_else(named);
        found.gid = gid.ok_or_else(|| UserError::Group { name: name.into() })?;
        found.groups.clear();
    }
    Ok(found)
}

fn lines(file: &str) -> impl Iterator<Item = Vec<&str>> {
    file.lines().map(|line| line.trim().split(':').collect())
}

fn field<T: std::str::FromStr>(line: &[&str], position: usize) -> Option<T> {
    line.get(position)?.parse().ok()
}
