//! ELF inspection: the processor and the glibc version that an executable needs.

const SHT_GNU_VERNEED: usize = 0x6fff_fffe;
const VER_FLG_WEAK: usize = 2;

/// The major and the minor version of glibc.
pub(super) type GlibcVersion = (u32, u32);

pub(super) struct ExecutableRequirements {
    /// EC2's name for the processor architecture.
    pub(super) architecture: &'static str,
    /// `None` for a static executable.
    pub(super) glibc: Option<GlibcVersion>,
}

/// Reads a little-endian field.
fn read_field(bytes: &[u8], offset: usize, width: usize) -> Option<usize> {
    Some(bytes.get(offset..)?.get(..width)?.iter().rev().fold(0, |value, byte| (value << 8) | usize::from(*byte)))
}

fn parse_version(name: &str) -> Option<GlibcVersion> {
    let version = name.strip_prefix("GLIBC_")?;
    if version == "ABI_DT_RELR" {
        return Some((2, 36));
    }
    let mut numbers = version.split('.');
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

/// Returns `None` unless the file is a complete ELF executable for a processor that EC2 has.
pub(super) fn read_requirements(file: &[u8]) -> Option<ExecutableRequirements> {
    let architecture = match (file.starts_with(b"\x7fELF\x02\x01"), read_field(file, 18, 2)?) {
        (true, 62) => "x86_64",
        (true, 183) => "arm64",
        _ => return None,
    };
    // These fields are `e_shoff`, `e_shnum` and `sh_offset`.
    let headers = file.get(read_field(file, 40, 8)?..)?.get(..read_field(file, 60, 2)? * 64)?;
    let read_section = |header: &[u8]| file.get(read_field(header, 24, 8)?..);

    let mut glibc = None;
    if let Some(header) = headers.chunks(64).find(|header| read_field(header, 4, 4) == Some(SHT_GNU_VERNEED)) {
        // The section is a linked list of libraries (`Elf64_Verneed`), each with a list of versions (`Elf64_Vernaux`).
        let names = read_section(headers.chunks(64).nth(read_field(header, 40, 4)?)?)?;
        let mut library = read_section(header)?;
        for _ in 0..read_field(header, 44, 2)? {
            let mut version = library.get(read_field(library, 8, 4)?..)?;
            for _ in 0..read_field(library, 2, 2)? {
                let name = std::ffi::CStr::from_bytes_until_nul(names.get(read_field(version, 8, 4)?..)?).ok()?;
                if read_field(version, 4, 2)? & VER_FLG_WEAK == 0 {
                    glibc = glibc.max(parse_version(name.to_str().ok()?));
                }
                version = version.get(read_field(version, 12, 4)?..)?;
            }
            library = library.get(read_field(library, 12, 4)?..)?;
        }
    }
    Some(ExecutableRequirements { architecture, glibc })
}
