//! Declares a group of options.

/// Each line is one option: its help, its flag for clap, its name and type, and its
/// [codec](super::codec) for a file.
///
/// ```text
/// /// How many workers Envoy has.
/// #[arg(long, value_name = "N")]
/// workers: Option<u16> = value(str::parse).comment("What `init` writes above it."),
/// ```
///
/// That gives the flag `--workers`, the setting `run.workers` with its schema, the flag's
/// precedence, and the field.
macro_rules! options {
    (
        $(#[$attribute:meta])*
        pub struct $options:ident { $($(#[$flag:meta])* $name:ident: $type:ty = $codec:expr,)* }
    ) => {
        #[derive(Debug, Clone, Default, PartialEq, clap::Args)]
        #[group(skip)]
        $(#[$attribute])*
        pub struct $options { $($(#[$flag])* pub $name: $type,)* }

        impl $options {
            pub(crate) fn read(reader: &mut $crate::reader::Reader<'_>) -> Self {
                Self { $($name: $crate::options::codec::Codec::<$type>::read(&$codec, reader, stringify!($name)),)* }
            }

            /// The options that are given, as settings under `run`.
            pub(crate) fn write(&self, rebase: $crate::options::codec::RebasePath<'_>) -> Vec<envoy_templates::starter::RunSetting> {
                let given = self.given();
                let all = [$($crate::options::codec::Codec::<$type>::write(&$codec, stringify!($name), &self.$name, rebase)),*];
                all.into_iter().flatten().filter(|setting| given.contains(&setting.name)).collect()
            }

            /// The names of the options that are given.
            #[must_use]
            pub fn given(&self) -> Vec<&'static str> {
                let all = [$((stringify!($name), self.$name != <$type>::default())),*];
                all.into_iter().filter_map(|(name, is_given)| is_given.then_some(name)).collect()
            }

            /// These options, and for each that is not given that of `file`.
            #[must_use]
            pub fn or(&self, file: &Self) -> Self {
                Self { $($name: Clone::clone(if self.$name == <$type>::default() { &file.$name } else { &self.$name }),)* }
            }
        }
    };
}

pub(super) use options;
