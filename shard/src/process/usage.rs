//! CPU time and memory of this process, as Linux reports them.

/// The resource usage of this process.
#[derive(Debug, PartialEq)]
pub struct Usage {
    /// CPU time, in the program and in the kernel.
    pub cpu_seconds: f64,
    /// The part of the CPU time that was spent in the kernel.
    pub system_seconds: f64,
    /// Number of threads.
    pub threads: u64,
    /// Start of the process.
    pub started_seconds_after_boot: u64,
    /// Size of the process's address space.
    pub virtual_bytes: u64,
    /// Resident set size of the process.
    pub resident_bytes: u64,
}

impl Usage {
    /// The present usage; `None` if the system does not report it.
    pub fn now() -> Option<Usage> {
        #[cfg(unix)]
        let units =
            Some((rustix::param::clock_ticks_per_second(), rustix::param::page_size() as u64));
        #[cfg(not(unix))]
        let units = None;
        let (ticks_per_second, page_bytes) = units?;
        Usage::parse(
            &std::fs::read_to_string("/proc/self/stat").ok()?,
            ticks_per_second,
            page_bytes,
        )
    }

    /// Fields are numbered as in `man 5 proc_pid_stat`. The second is the program's name in parentheses,
    /// which may itself contain parentheses and spaces.
    fn parse(stat: &str, ticks_per_second: u64, page_bytes: u64) -> Option<Usage> {
        let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
        let number = |field: usize| fields.get(field - 3)?.parse::<u64>().ok();
        Some(Usage {
            cpu_seconds: (number(14)? + number(15)?) as f64 / ticks_per_second as f64,
            system_seconds: number(15)? as f64 / ticks_per_second as f64,
            threads: number(20)?,
            started_seconds_after_boot: number(22)?.checked_div(ticks_per_second)?,
            virtual_bytes: number(23)?,
            resident_bytes: number(24)? * page_bytes,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_with_parentheses_do_not_shift_the_fields() {
        let stat = "17 (a) R (b) S 1 2 3 4 5 6 7 8 9 10 150 50 0 0 20 0 4 0 7700 4096 3 9";
        let expected = Usage {
            cpu_seconds: 2.0,
            system_seconds: 0.5,
            threads: 4,
            started_seconds_after_boot: 77,
            virtual_bytes: 4096,
            resident_bytes: 3 << 12,
        };
        assert_eq!(Usage::parse(stat, 100, 1 << 12), Some(expected));
        assert_eq!(Usage::parse("17 (a) S 1", 100, 1 << 12), None);
        assert_eq!(Usage::parse(stat, 0, 1 << 12), None, "a system without a tick rate");
    }
}
