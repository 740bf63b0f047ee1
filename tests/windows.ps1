# Checks what Wine cannot show: accounts, ACLs, the event log, restarts, PowerShell and NRPT.
#   tests\windows.ps1 weft-0.3.0-windows-amd64.zip
# Run it as an administrator on a machine that is discarded afterwards: it installs the service and a DNS rule.
param([Parameter(Mandatory)] [string] $Archive)
$ErrorActionPreference = 'Stop'
$root = "$env:ProgramData\weft"

function Assert-Soon([string] $Name, [scriptblock] $Probe) {
    $deadline = (Get-Date).AddSeconds(90)
    while (-not $(try { & $Probe } catch { $false })) {
        if ((Get-Date) -gt $deadline) {
            Get-ChildItem "$root\logs" -ErrorAction Ignore | Get-Content -Tail 30
            throw "FAIL  $Name"
        }
        Start-Sleep -Milliseconds 200
    }
    "ok    $Name"
}

function Get-Api([string] $Path) { Invoke-RestMethod "http://127.0.0.2:8500/v1/$Path" }
function Get-AgentProcessId { (Get-CimInstance Win32_Service -Filter "Name='weft'").ProcessId }

Expand-Archive $Archive "$env:ProgramFiles\weft"
$env:Path += ";$env:ProgramFiles\weft"
$server = Start-Process weft -PassThru -ArgumentList 'agent -dev -node server -bind 127.0.0.2 -client 127.0.0.2'
Assert-Soon 'the development agent starts' { Get-Api status/leader }

New-Item -ItemType Directory "$root\config" | Out-Null
@'
node_name = "client"
bind_addr = "127.0.0.1"
retry_join = ["127.0.0.2"]
ports { dns = 53 }
enable_local_script_checks = true
checks = [
  { name = "script", args = ["powershell", "-NoProfile", "-Command", "Write-Output 'a b'"], interval = "2s" },
  { name = "service", os_service = "EventLog", interval = "2s" },
]
'@ >"$root\config\agent.hcl"
$printed = weft service install | Out-String
Assert-Soon 'the service is ready' { $printed -match 'has a leader' }
Assert-Soon 'the checks pass' { @((Get-Api health/node/client) | Where-Object Status -EQ passing).Count -eq 3 }

$allowed = 'NT AUTHORITY\SYSTEM', 'BUILTIN\Administrators', 'NT SERVICE\weft'
$accounts = @(Get-Item $root) + @(Get-ChildItem $root -Recurse -Force) | ForEach-Object { (Get-Acl $_.FullName).Access.IdentityReference.Value }
Assert-Soon 'only the service and administrators have access' { -not ($accounts | Where-Object { $_ -notin $allowed }) }

Add-DnsClientNrptRule -Namespace '.consul', '.weft' -NameServers 127.0.0.1
Assert-Soon 'Windows resolves .consul' { (Resolve-DnsName server.node.consul -Type A).IPAddress -eq '127.0.0.2' }

$first = Get-AgentProcessId
Stop-Process -Id $first -Force
Assert-Soon 'a killed agent restarts' { (Get-AgentProcessId) -notin 0, $first -and (Invoke-RestMethod http://127.0.0.1:8500/v1/status/leader) }

Stop-Service weft
Assert-Soon 'stopping leaves the cluster' { ((Get-Api agent/members) | Where-Object Name -EQ client).Status -eq 3 }

'server = true' >"$root\config\bad.hcl"
sc.exe start weft | Out-Null
Assert-Soon 'the event log has the cause' { (Get-WinEvent -ProviderName weft).Message -match 'not supported on Windows' }
Remove-Item "$root\config\bad.hcl"
Assert-Soon 'the service restarts after an error' { Invoke-RestMethod http://127.0.0.1:8500/v1/status/leader }

weft service uninstall
Assert-Soon 'the service is removed' { -not (Get-Service weft -ErrorAction Ignore) }
Stop-Process -Id $server.Id
